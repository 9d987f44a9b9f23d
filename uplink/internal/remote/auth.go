package remote

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	pulsarauth "github.com/apache/pulsar-client-go/pulsar/auth"

	"wayside/edge/listener"
)

// authProvider is how the uplink proves who it is, in the way that the official client asks for
// it. It remembers what it has handed out, to keep it out of texts that others write.
type authProvider struct {
	pulsarauth.Provider // of somebody who proves nothing; what matters is below
	cfg                 *Config
	oauth2              *oauth2Source // for OAuth2

	mu      sync.Mutex
	secrets []string       // the last secrets, guarded by mu
	info    CredentialInfo // the last one, guarded by mu
}

// CredentialInfo is what the uplink has proved to the cloud with who it is, as far as that says it.
type CredentialInfo struct {
	Description         string // whose certificate or token, "" if there is none or it does not say
	NotBefore, NotAfter time.Time
}

// maxSecrets bounds the secrets that are remembered: a new token, the one before it, and
// what it was got with.
const maxSecrets = 4

func newAuthProvider(o *Config) *authProvider {
	g := &authProvider{Provider: pulsarauth.NewAuthDisabled(), cfg: o}
	g.oauth2 = &oauth2Source{cfg: o, auth: g}
	return g
}

// connectError is why the cloud was not reached or does not let us in, in words for people.
type connectError struct {
	text    string
	refused bool // it does not pass by itself
}

func (e *connectError) Error() string { return e.text }

func credentialError(what string, err error) error {
	var known *connectError
	if err == nil || errors.As(err, &known) {
		return err
	}
	return &connectError{fmt.Sprintf("%s cannot be used: %v", what, err), true}
}

// Name is the way as the protocol names it, "" for none.
func (g *authProvider) Name() string {
	switch a := &g.cfg.Auth; {
	case a.Token != nil, a.OAuth2 != nil:
		return "token"
	case a.Basic != nil:
		return "basic"
	case a.Certificate != nil:
		return "tls"
	}
	return ""
}

// GetData is what is said to the cloud with each connection, and when it asks again.
func (g *authProvider) GetData() ([]byte, error) {
	var said string
	var err error
	switch a := &g.cfg.Auth; {
	case a.Token != nil:
		said, err = a.Token()
	case a.OAuth2 != nil:
		said, err = g.oauth2.accessToken()
	case a.Basic != nil:
		var user, password string
		user, password, err = a.Basic()
		said = user + ":" + password
		g.addSecret(password)
	case a.Certificate != nil:
		_, err = g.certificate(nil) // TLS shows it, if it is asked for
		return nil, err
	default:
		return nil, nil
	}
	if err != nil {
		return nil, credentialError("the credentials", err)
	}
	g.addSecret(said)
	g.setInfo(inspectJWT(said))
	return []byte(said), nil
}

// certificate is ours, read for each handshake in which the cloud wants one.
func (g *authProvider) certificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	own, err := g.cfg.Auth.Certificate()
	if err != nil {
		return nil, credentialError("our certificate", err)
	}
	if c := own.Leaf; c != nil {
		g.setInfo(CredentialInfo{"our certificate for " + listener.CertificateName(c), c.NotBefore, c.NotAfter})
	}
	return own, nil
}

func (g *authProvider) setInfo(p CredentialInfo) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.info = p
}

func (g *authProvider) currentInfo() CredentialInfo {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.info
}

// validityHint adds to the words of a cloud that does not accept us what we know: a wrong clock,
// here or there, is found by the dates.
func (g *authProvider) validityHint() string {
	p, now := g.currentInfo(), g.cfg.Clock()
	switch text := listener.ExplainValidity(p.Description, p.NotBefore, p.NotAfter, now); {
	case p.Description == "":
		return ""
	case text != "":
		return ": " + text
	case p.NotAfter.IsZero():
		return fmt.Sprintf(": %s has no end, and here it is %s", p.Description, listener.FormatTime(now))
	}
	return fmt.Sprintf(": %s is valid until %s, and here it is %s", p.Description, listener.FormatTime(p.NotAfter), listener.FormatTime(now))
}

func (g *authProvider) addSecret(secret string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, known := range g.secrets {
		if known == secret {
			return
		}
	}
	if secret != "" {
		g.secrets = append(g.secrets[max(0, len(g.secrets)-maxSecrets+1):], secret)
	}
}

// redact takes secrets out of a text that somebody else has written: one who refuses a
// token may quote it.
func (g *authProvider) redact(text string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := len(g.secrets) - 1; i >= 0; i-- { // the longer one of a pair is the later one
		text = strings.ReplaceAll(text, g.secrets[i], "***")
	}
	return text
}

// tlsConfig makes the TLS settings, nil for a plain URL. The names in the cloud's
// certificate are always checked.
func (g *authProvider) tlsConfig(roots []byte) (*tls.Config, error) {
	if !strings.HasPrefix(g.cfg.URL, "pulsar+ssl:") {
		return nil, nil
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, Time: g.cfg.Clock, ServerName: g.cfg.Auth.ServerName}
	if g.cfg.Auth.Certificate != nil {
		c.GetClientCertificate = g.certificate
	}
	if g.cfg.Auth.Roots == nil {
		return c, nil
	}
	c.RootCAs = x509.NewCertPool()
	if !c.RootCAs.AppendCertsFromPEM(roots) {
		return nil, credentialError("the trusted certificates", errors.New("there are none"))
	}
	return c, nil
}

// roots are the PEM certificates that are trusted now, nil for the system's.
func (g *authProvider) roots() ([]byte, error) {
	if g.cfg.Auth.Roots == nil {
		return nil, nil
	}
	pem, err := g.cfg.Auth.Roots()
	return pem, credentialError("the trusted certificates", err)
}

// describeTLSError says in plain words why a handshake has failed: whose certificate it is, of when,
// and what the time is here, since a wrong clock looks like a bad certificate. own is what
// there is to say of ours. "" if the error is about something else.
func describeTLSError(err error, own string, now time.Time) string {
	var chain *tls.CertificateVerificationError
	var name x509.HostnameError
	var record tls.RecordHeaderError
	var alert *net.OpError
	switch {
	case errors.As(err, &name):
		return fmt.Sprintf("its certificate is for %s, not for %s: check the address, or see uplink.tls.server_name", listener.CertificateName(name.Certificate), name.Host)
	case errors.As(err, &chain):
		return listener.ExplainVerifyError(chain, now, "uplink.tls.ca_file")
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

// inspectJWT tells what a token says of itself, if it is a JWT. Who has signed it is the
// cloud's business.
func inspectJWT(token string) (p CredentialInfo) {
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
