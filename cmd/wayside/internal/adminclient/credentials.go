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

// ReadToken returns the token, "" for none.
func (p Credentials) ReadToken() (string, error) {
	if p.TokenFile == "" {
		return "", nil
	}
	token, err := os.ReadFile(p.TokenFile)
	if err != nil {
		return "", exit.New(exit.Usage, "cannot read the token", p.TokenFile, exit.OSReason(err))
	}
	text := strings.TrimSpace(string(token))
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) { // and is not to be sent anywhere
		return "", exit.New(exit.Usage, "no token", p.TokenFile, "if that is the key, wayside token create makes one with it")
	}
	return text, nil
}

// tlsConfig is whom to believe, nil for the system's authorities.
func (p Credentials) tlsConfig() (*tls.Config, error) {
	if p.CAFile == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(p.CAFile)
	if err != nil {
		return nil, exit.New(exit.Usage, "cannot read the authorities", p.CAFile, exit.OSReason(err))
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, exit.New(exit.Usage, "no certificate", p.CAFile, "name a file with authorities in PEM")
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
