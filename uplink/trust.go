package uplink

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"wayside/edge/auth"
)

// aboutTLS says in plain words why a handshake has failed: whose certificate it is, of when,
// and what the time is here, since a wrong clock looks like a bad certificate. own is what
// there is to say of ours. "" if the error is about something else.
func aboutTLS(err error, own string, now time.Time) string {
	var chain *tls.CertificateVerificationError
	var name x509.HostnameError
	var record tls.RecordHeaderError
	var alert *net.OpError
	switch {
	case errors.As(err, &name):
		return fmt.Sprintf("its certificate is for %s, not for %s: check the address, or see uplink.tls.server_name", auth.Holder(name.Certificate), name.Host)
	case errors.As(err, &chain):
		return auth.Chain(chain, now, "uplink.tls.ca_file")
	case errors.As(err, &record):
		return "it does not speak TLS: is this its port for pulsar+ssl://?"
	case strings.Contains(err.Error(), "protocol version"):
		return "it has no TLS of 1.2 or later, and what is older is not safe"
	case !errors.As(err, &alert) || alert.Op != "remote error":
		return ""
	case own == "" && strings.Contains(alert.Err.Error(), "certificate"):
		return fmt.Sprintf("it wants a certificate of ours (%v): see uplink.auth.tls", alert.Err)
	}
	return fmt.Sprintf("it does not accept us (%v)%s", alert.Err, own) // Java calls many a bad certificate an internal error
}

// readToken tells what a token says of itself, if it is a JWT. Who has signed it is the
// cloud's business.
func readToken(token string) (p CredentialInfo) {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return p
	}
	var claims struct {
		Subject string  `json:"sub"`
		Issued  float64 `json:"iat"` // s since 1970
		From    float64 `json:"nbf"`
		Until   float64 `json:"exp"`
	}
	data, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil || json.Unmarshal(data, &claims) != nil {
		return p
	}
	p.Description = "our token for " + claims.Subject
	if from := max(claims.From, claims.Issued); from > 0 {
		p.NotBefore = time.Unix(int64(from), 0)
	}
	if claims.Until > 0 {
		p.NotAfter = time.Unix(int64(claims.Until), 0)
	}
	return p
}
