package adminclient

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink"
)

// Credentials holds the files with which a command authenticates to a broker. Both are optional.
type Credentials struct {
	TokenFile string // contains a bearer token
	CAFile    string // contains the CA certificates in PEM; the default is the system's
}

// ReadToken returns the content of TokenFile, or "" if TokenFile is not set.
func (p Credentials) ReadToken() (string, error) {
	if p.TokenFile == "" {
		return "", nil
	}
	token, err := os.ReadFile(p.TokenFile)
	if err != nil {
		return "", exit.New(exit.Usage, "cannot read the token", p.TokenFile, exit.OSReason(err))
	}
	text := strings.TrimSpace(string(token))
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) { // may be a secret key, which must not be sent
		return "", exit.New(exit.Usage, "invalid token", p.TokenFile, "if this is a key file, create a token from it with wayside token create")
	}
	return text, nil
}

// tlsConfig returns a configuration that trusts CAFile, or nil to use the system roots.
func (p Credentials) tlsConfig() (*tls.Config, error) {
	if p.CAFile == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(p.CAFile)
	if err != nil {
		return nil, exit.New(exit.Usage, "cannot read the CA file", p.CAFile, exit.OSReason(err))
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, exit.New(exit.Usage, "no certificate found", p.CAFile, "specify a file with PEM-encoded CA certificates")
	}
	return &tls.Config{RootCAs: pool}, nil
}

// PulsarAuth returns the same credentials for the binary protocol.
func (p Credentials) PulsarAuth() (a uplink.Auth) {
	if token, _ := p.ReadToken(); token != "" { // callers report an unreadable file
		a.Token = p.ReadToken
	}
	if p.CAFile != "" {
		a.Roots = func() ([]byte, error) { return os.ReadFile(p.CAFile) }
	}
	return a
}
