package adminclient

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/clients"
	"wayside/uplink"
)

// Credentials holds the files with which a command authenticates to a broker. Both are optional.
type Credentials struct {
	TokenFile string // contains a bearer token
	CAFile    string // contains the CA certificates in PEM; the default is the system's
}

// ReadToken returns the content of TokenFile, or "" if TokenFile is not set.
func (c Credentials) ReadToken() (string, error) {
	if c.TokenFile == "" {
		return "", nil
	}
	token, err := os.ReadFile(c.TokenFile)
	if err != nil {
		name, reason := clients.Clean(c.TokenFile, 2*len(c.TokenFile)), exit.OSReason(err)
		if strings.Contains(name, clients.Redacted) {
			reason = "expected the name of a file, not the token itself"
		}
		return "", exit.New(exit.Usage, "cannot read the token", name, reason)
	}
	text := strings.TrimSpace(string(token))
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) { // may be a secret key, which must not be sent
		return "", exit.New(exit.Usage, "invalid token", c.TokenFile, "if this is a key file, create a token from it with wayside token create")
	}
	return text, nil
}

// TLSConfig returns a configuration that trusts the CAs in CAFile, or nil if that is not set.
func (c Credentials) TLSConfig() (*tls.Config, error) {
	if c.CAFile == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(c.CAFile)
	if err != nil {
		return nil, exit.New(exit.Usage, "cannot read the CA file", c.CAFile, exit.OSReason(err))
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, exit.New(exit.Usage, "no certificate found", c.CAFile, "specify a file with PEM-encoded CA certificates")
	}
	return &tls.Config{RootCAs: pool}, nil
}

// PulsarAuth returns the same credentials for the binary protocol.
func (c Credentials) PulsarAuth() (a uplink.Auth) {
	if token, _ := c.ReadToken(); token != "" { // callers report an unreadable file
		a.Token = c.ReadToken
	}
	if c.CAFile != "" {
		a.Roots = func() ([]byte, error) { return os.ReadFile(c.CAFile) }
	}
	return a
}
