package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"wayside/uplink"
)

// proof holds the files with which a command authenticates to a broker. Both are optional.
type proof struct {
	token string // contains a bearer token
	roots string // contains the CA certificates in PEM; the default is the system's
}

// prove gives commands that ask a broker their flags for that.
func (m *Main) prove(commands ...*cobra.Command) {
	for _, c := range commands {
		flags := c.PersistentFlags()
		flags.StringVar(&m.credentials.token, "token-file", "", "`FILE` with the token that shows the broker who you are")
		flags.StringVar(&m.credentials.roots, "ca-file", "", "`FILE` with the authorities that a broker with TLS is checked against; without it the system's")
	}
}

// read returns the token, "" for none.
func (p proof) read() (string, error) {
	if p.token == "" {
		return "", nil
	}
	token, err := os.ReadFile(p.token)
	if err != nil {
		return "", failed(exitUsage, "cannot read the token", p.token, reason(err))
	}
	text := strings.TrimSpace(string(token))
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) { // and is not to be sent anywhere
		return "", failed(exitUsage, "no token", p.token, "if that is the key, wayside token create makes one with it")
	}
	return text, nil
}

// trust is whom to believe, nil for the system's authorities.
func (p proof) trust() (*tls.Config, error) {
	if p.roots == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(p.roots)
	if err != nil {
		return nil, failed(exitUsage, "cannot read the authorities", p.roots, reason(err))
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, failed(exitUsage, "no certificate", p.roots, "name a file with authorities in PEM")
	}
	return &tls.Config{RootCAs: pool}, nil
}

// auth returns the same credentials for the binary protocol.
func (p proof) auth() (a uplink.Auth) {
	if token, _ := p.read(); token != "" { // callers report an unreadable file
		a.Token = p.read
	}
	if p.roots != "" {
		a.Roots = func() ([]byte, error) { return os.ReadFile(p.roots) }
	}
	return a
}
