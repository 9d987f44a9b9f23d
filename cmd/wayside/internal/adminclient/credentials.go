package adminclient

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink"
)

// Proof holds the files with which a command authenticates to a broker. Both are optional.
type Proof struct {
	Token string // contains a bearer token
	Roots string // contains the CA certificates in PEM; the default is the system's
}

// Read returns the token, "" for none.
func (p Proof) Read() (string, error) {
	if p.Token == "" {
		return "", nil
	}
	token, err := os.ReadFile(p.Token)
	if err != nil {
		return "", exit.Failed(exit.ExitUsage, "cannot read the token", p.Token, exit.Reason(err))
	}
	text := strings.TrimSpace(string(token))
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) { // and is not to be sent anywhere
		return "", exit.Failed(exit.ExitUsage, "no token", p.Token, "if that is the key, wayside token create makes one with it")
	}
	return text, nil
}

// trust is whom to believe, nil for the system's authorities.
func (p Proof) trust() (*tls.Config, error) {
	if p.Roots == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(p.Roots)
	if err != nil {
		return nil, exit.Failed(exit.ExitUsage, "cannot read the authorities", p.Roots, exit.Reason(err))
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, exit.Failed(exit.ExitUsage, "no certificate", p.Roots, "name a file with authorities in PEM")
	}
	return &tls.Config{RootCAs: pool}, nil
}

// Auth returns the same credentials for the binary protocol.
func (p Proof) Auth() (a uplink.Auth) {
	if token, _ := p.Read(); token != "" { // callers report an unreadable file
		a.Token = p.Read
	}
	if p.Roots != "" {
		a.Roots = func() ([]byte, error) { return os.ReadFile(p.Roots) }
	}
	return a
}
