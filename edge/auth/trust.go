package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"
)

// FormatTime formats t in UTC to the minute, for messages about validity periods.
func Minute(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// ExplainValidity describes why the certificate or token named by what is not valid at now. It
// returns "" if it is valid. A zero notBefore or notAfter sets no limit.
func Dates(what string, from, until, now time.Time) string {
	switch {
	case from.Sub(now) > time.Minute: // tolerate clock skew
		return fmt.Sprintf("%s is not valid before %s, but the system time is %s: set the clock", what, Minute(from), Minute(now))
	case !until.IsZero() && now.After(until):
		return fmt.Sprintf("%s expired on %s and the system time is %s: renew it, or set the clock if it is wrong", what, Minute(until), Minute(now))
	}
	return ""
}

// CertificateName returns up to four of the certificate's host names and addresses, or its subject
// if it has none.
func Holder(c *x509.Certificate) string {
	all := c.DNSNames
	for _, ip := range c.IPAddresses {
		all = append(all[:len(all):len(all)], ip.String())
	}
	if len(all) == 0 {
		return c.Subject.String()
	}
	return strings.Join(all[:min(len(all), 4)], ", ")
}

// ExplainVerifyError describes why a peer's certificate was rejected. caKey is the configuration
// key of the trusted CAs.
func Chain(e *tls.CertificateVerificationError, now time.Time, roots string) string {
	dated := strings.Contains(e.Error(), "expired") // or not yet valid; otherwise an expired extra certificate is harmless
	for _, c := range e.UnverifiedCertificates {
		if text := Dates("certificate for "+Holder(c), c.NotBefore, c.NotAfter, now); dated && text != "" {
			return text
		}
	}
	var stranger x509.UnknownAuthorityError
	if !errors.As(e, &stranger) {
		return fmt.Sprintf("certificate is not valid: %v", e.Err)
	}
	text := fmt.Sprintf("certificate for %s is issued by %s, which is not a trusted CA", Holder(stranger.Cert), stranger.Cert.Issuer)
	if dated { // a configured CA is outside its validity period
		return text + " at this time: the system time is " + Minute(now)
	}
	return text + ": check " + roots
}
