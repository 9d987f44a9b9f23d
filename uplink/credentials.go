package uplink

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/auth"

	door "wayside/edge/auth"
)

// login is how the uplink proves who it is, in the way that the official client asks for
// it. It remembers what it has handed out, to keep it out of texts that others write.
type login struct {
	auth.Provider // of somebody who proves nothing; what matters is below
	o             *linkConfig
	issuer        *issuer // for OAuth2

	mu    sync.Mutex
	given []string       // the last secrets, guarded by mu
	proof CredentialInfo // the last one, guarded by mu
}

// CredentialInfo is what the uplink has proved to the cloud with who it is, as far as that says it.
type CredentialInfo struct {
	Description         string // whose certificate or token, "" if there is none or it does not say
	NotBefore, NotAfter time.Time
}

// mostGiven bounds the secrets that are remembered: a new token, the one before it, and
// what it was got with.
const mostGiven = 4

func newLogin(o *linkConfig) *login {
	g := &login{Provider: auth.NewAuthDisabled(), o: o}
	g.issuer = &issuer{o: o, g: g}
	return g
}

// unwelcome is why the cloud was not reached or does not let us in, in words for people.
type unwelcome struct {
	text    string
	refused bool // it does not pass by itself
}

func (e *unwelcome) Error() string { return e.text }

func unreadable(what string, err error) error {
	var known *unwelcome
	if err == nil || errors.As(err, &known) {
		return err
	}
	return &unwelcome{fmt.Sprintf("%s cannot be used: %v", what, err), true}
}

// Name is the way as the protocol names it, "" for none.
func (g *login) Name() string {
	switch a := &g.o.Auth; {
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
func (g *login) GetData() ([]byte, error) {
	var said string
	var err error
	switch a := &g.o.Auth; {
	case a.Token != nil:
		said, err = a.Token()
	case a.OAuth2 != nil:
		said, err = g.issuer.access()
	case a.Basic != nil:
		var user, password string
		user, password, err = a.Basic()
		said = user + ":" + password
		g.remember(password)
	case a.Certificate != nil:
		_, err = g.certificate(nil) // TLS shows it, if it is asked for
		return nil, err
	default:
		return nil, nil
	}
	if err != nil {
		return nil, unreadable("the credentials", err)
	}
	g.remember(said)
	g.show(readToken(said))
	return []byte(said), nil
}

// certificate is ours, read for each handshake in which the cloud wants one.
func (g *login) certificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	own, err := g.o.Auth.Certificate()
	if err != nil {
		return nil, unreadable("our certificate", err)
	}
	if c := own.Leaf; c != nil {
		g.show(CredentialInfo{"our certificate for " + door.Holder(c), c.NotBefore, c.NotAfter})
	}
	return own, nil
}

func (g *login) show(p CredentialInfo) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.proof = p
}

func (g *login) shown() CredentialInfo {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.proof
}

// refusal adds to the words of a cloud that does not accept us what we know: a wrong clock,
// here or there, is found by the dates.
func (g *login) refusal() string {
	p, now := g.shown(), g.o.Clock()
	switch text := door.Dates(p.Description, p.NotBefore, p.NotAfter, now); {
	case p.Description == "":
		return ""
	case text != "":
		return ": " + text
	case p.NotAfter.IsZero():
		return fmt.Sprintf(": %s has no end, and here it is %s", p.Description, door.Minute(now))
	}
	return fmt.Sprintf(": %s is valid until %s, and here it is %s", p.Description, door.Minute(p.NotAfter), door.Minute(now))
}

func (g *login) remember(secret string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, known := range g.given {
		if known == secret {
			return
		}
	}
	if secret != "" {
		g.given = append(g.given[max(0, len(g.given)-mostGiven+1):], secret)
	}
}

// hide takes secrets out of a text that somebody else has written: one who refuses a
// token may quote it.
func (g *login) hide(text string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := len(g.given) - 1; i >= 0; i-- { // the longer one of a pair is the later one
		text = strings.ReplaceAll(text, g.given[i], "***")
	}
	return text
}

// transport makes the TLS settings, nil for a plain URL. The names in the cloud's
// certificate are always checked.
func (g *login) transport(roots []byte) (*tls.Config, error) {
	if !strings.HasPrefix(g.o.URL, "pulsar+ssl:") {
		return nil, nil
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, Time: g.o.Clock, ServerName: g.o.Auth.ServerName}
	if g.o.Auth.Certificate != nil {
		c.GetClientCertificate = g.certificate
	}
	if g.o.Auth.Roots == nil {
		return c, nil
	}
	c.RootCAs = x509.NewCertPool()
	if !c.RootCAs.AppendCertsFromPEM(roots) {
		return nil, unreadable("the trusted certificates", errors.New("there are none"))
	}
	return c, nil
}

// roots are the PEM certificates that are trusted now, nil for the system's.
func (g *login) roots() ([]byte, error) {
	if g.o.Auth.Roots == nil {
		return nil, nil
	}
	pem, err := g.o.Auth.Roots()
	return pem, unreadable("the trusted certificates", err)
}
