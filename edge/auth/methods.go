package auth

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"wayside/edge"
)

// Methods are the ways in which clients may prove who they are (protocol 2.3), each open if
// its function is set. The functions are called for each client, and may give other bytes
// when a file was replaced.
type Methods struct {
	// Anonymous is the role of clients that show nothing, or something by a way that does
	// not exist; "" refuses them. Who shows something wrong is always refused.
	Anonymous string
	// Secret is the key of tokens signed by HMAC, Public that of the others, as DER or PEM.
	Secret, Public func() ([]byte, error)
	// KeySet are the keys of an issuer, as JSON. Its tokens have to be for Audience, and
	// from Issuer unless that is "". KeyMissed, if set, is told of a token that none of the keys
	// fits; it must not wait.
	KeySet           func() ([]byte, error)
	Audience, Issuer string
	KeyMissed        func()
	// Passwords are lines of user:hash, by bcrypt, SHA-1 or MD5-crypt.
	Passwords func() ([]byte, error)
	// Roots are the authorities of clients' certificates. Who is named in one is the role.
	Roots func() ([]byte, error)

	Clock func() time.Time
}

// maxRole bounds a role in bytes: each connection keeps its own.
const maxRole = 1 << 10

// New opens the ways. None is read before a client comes.
func New(m Methods) *Doorman {
	return &Doorman{m: m, basic: basic{room: make(chan struct{}, 1)}}
}

// Doorman is an [edge.Authenticator].
type Doorman struct {
	m     Methods
	basic basic
}

// Authenticate tells the role of a client, or why it has none. Secrets are not in its error.
func (d *Doorman) Authenticate(ctx context.Context, c edge.Credentials) (login edge.Identity, err error) {
	user, _, _ := strings.Cut(string(c.Data), ":")
	basis := d.basis(c.Method, user) // first: what changes meanwhile shows at the next look
	switch c.Method {
	case "token":
		login, err = d.token(strings.TrimSpace(string(c.Data)))
	case "basic":
		login.Role, err = d.password(ctx, string(c.Data))
	case "tls":
		login, err = d.certificate(c)
	default:
		if login.Role = d.m.Anonymous; login.Role == "" {
			return login, errors.New("it shows nothing that is known here, and auth.anonymous_role is not set")
		}
	}
	switch {
	case err != nil:
		return edge.Identity{}, err
	case login.Role == "" || len(login.Role) > maxRole:
		return edge.Identity{}, fmt.Errorf("its role has %d bytes: 1 to %d are possible", len(login.Role), maxRole)
	}
	login.Method, login.Fingerprint = c.Method, basis
	return login, nil
}

// Valid implements edge.Authenticator.
func (d *Doorman) Valid(l edge.Identity) bool {
	return (l.Expires.IsZero() || d.m.Clock().Before(l.Expires)) && l.Fingerprint == d.basis(l.Method, l.Role)
}

// basis stands for all that a client is judged by.
func (d *Doorman) basis(method, user string) [sha256.Size]byte {
	var all []byte
	add := func(read func() ([]byte, error)) {
		if read != nil {
			data, _ := read() // without any nobody comes in
			all = append(all, data...)
		}
	}
	switch method {
	case "token":
		add(d.m.Secret)
		add(d.m.Public)
		add(d.m.KeySet)
	case "tls":
		add(d.m.Roots)
	case "basic":
		add(d.m.Passwords)
		all = []byte(passwords(all)[user])
	}
	return sha256.Sum256(all)
}

func (d *Doorman) certificate(c edge.Credentials) (edge.Identity, error) {
	if c.TLS == nil || len(c.TLS.VerifiedChains) == 0 || d.m.Roots == nil {
		return edge.Identity{}, errors.New("it shows no certificate: is it on the TLS port, and is tls.client_ca_file set?")
	}
	leaf := c.TLS.PeerCertificates[0]
	roots, err := d.m.Roots()
	if err != nil {
		return edge.Identity{}, err
	}
	trusted := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: d.m.Clock(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	trusted.Roots.AppendCertsFromPEM(roots)
	for _, c := range c.TLS.PeerCertificates[1:] {
		trusted.Intermediates.AddCert(c)
	}
	// The handshake has done so too, a while ago perhaps: the authority may be trusted no more.
	if _, err := leaf.Verify(trusted); err != nil {
		return edge.Identity{}, fmt.Errorf("its certificate for %s is not valid any more: %w", Holder(leaf), err)
	}
	return edge.Identity{Role: leaf.Subject.CommonName, Expires: leaf.NotAfter}, nil
}
