package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/auth"
	"wayside/edge/listener"
)

// doorway is what clients and requests for admin pass: what TLS listeners show, and whom
// they ask for a certificate.
type doorway struct {
	tls    auth.Door
	login  edge.Authenticator // nil: nobody is asked
	files  []*renewed
	issuer *issuerKeys // nil without auth.token.jwks_url
}

// handshakeTimeout is for TLS with clients: a small machine with many at once takes seconds.
const handshakeTimeout = 10 * time.Second

// newDoorway reads nothing yet.
func newDoorway(c *Config, log *slog.Logger) (w doorway) {
	from := func(key string, check func([]byte) error, names ...string) func() ([]byte, error) {
		f := &renewed{key: key, names: names, check: check, log: log}
		w.files = append(w.files, f)
		return f.read
	}
	w.tls = auth.Door{Clock: time.Now, Complaints: &listener.LogLimiter{Log: log}, Must: !c.Auth.Enabled, Timeout: handshakeTimeout}
	if c.TLS.CertFile != "" {
		w.tls.Pair = from("tls.cert_file", checkPair, c.TLS.CertFile, c.TLS.KeyFile)
	}
	if c.TLS.ClientCAFile != "" {
		w.tls.Roots = from("tls.client_ca_file", checkRoots, c.TLS.ClientCAFile)
	}
	if !c.Auth.Enabled {
		return w
	}
	m := auth.Methods{Anonymous: c.Auth.Anonymous, Audience: c.Auth.Audience, Issuer: c.Auth.Issuer, Roots: w.tls.Roots, Clock: time.Now}
	if c.Auth.SecretKeyFile != "" {
		m.Secret = from("auth.token.secret_key_file", auth.CheckSecret, c.Auth.SecretKeyFile)
	}
	if c.Auth.PublicKeyFile != "" {
		m.Public = from("auth.token.public_key_file", auth.CheckPublic, c.Auth.PublicKeyFile)
	}
	if c.Auth.KeySetFile != "" {
		m.KeySet = from("auth.token.jwks_file", auth.CheckKeySet, c.Auth.KeySetFile)
	}
	if c.Auth.KeySetURL != "" {
		w.issuer = newIssuerKeys(c.Auth.KeySetURL, log)
		m.KeySet, m.KeyMissed = w.issuer.read, w.issuer.missed
	}
	if c.Auth.PasswordFile != "" {
		m.Passwords = from("auth.basic.htpasswd_file", auth.CheckPasswords, c.Auth.PasswordFile)
	}
	w.login = auth.New(m)
	return w
}

// shown is the certificate that clients are shown, nil for none.
func (w *doorway) shown() *x509.Certificate {
	if w.tls.Pair == nil {
		return nil
	}
	pem, err := w.tls.Pair()
	if err != nil {
		return nil // told already
	}
	pair, _ := tls.X509KeyPair(pem, pem) // as it was checked
	return pair.Leaf
}

var certificateEnd = &admin.Family{
	Name: "wayside_certificate_expiry_timestamp_seconds", Help: "When the certificate that clients are shown ends, seconds since 1970.", Plain: true,
}

func (b *server) certificateCollector() admin.Collector {
	return admin.Collector{Families: []*admin.Family{certificateEnd}, Collect: func(to *admin.Scrape) {
		if c := b.doorway.shown(); c != nil {
			to.Put(certificateEnd, float64(c.NotAfter.Unix()))
		}
	}}
}

// complaints are about files that cannot be used now, and a certificate whose time is not now.
func (w *doorway) complaints() (all []string) {
	if c := w.shown(); c != nil {
		if text := auth.Dates("the certificate that clients are shown, for "+auth.Holder(c)+",", c.NotBefore, c.NotAfter, time.Now()); text != "" {
			all = append(all, text)
		}
	}
	for _, f := range w.files {
		if text := f.complaint(); text != "" {
			all = append(all, text)
		}
	}
	if w.issuer != nil {
		if text := w.issuer.complaint(); text != "" {
			all = append(all, text)
		}
	}
	return all
}

// readDoors looks at the files. Where the data directory is there already, a start goes on
// without them: who needs them is not let in until they are in place, all others are served.
func (b *server) readDoors() error {
	b.doorway = newDoorway(&b.Config, b.log)
	if b.Auth.Enabled && len(b.Auth.Superusers) == 0 {
		b.log.Warn("auth.superuser_roles names nobody: no role can grant rights or see the status")
	}
	return b.readFirst(b.doorway.files, "clients that need this file are not let in, others are")
}

// readFirst reads files for the first time. Only on a first start somebody is there to help.
func (b *server) readFirst(files []*renewed, otherwise string) error {
	for _, f := range files {
		if _, err := f.read(); err != nil {
			if !b.data.exists {
				return &fault{code: exitUsage, lines: []string{fmt.Sprintf("cannot use %s: %v", f.key, err)}}
			}
			b.log.Error(otherwise, "key", f.key, "problem", err)
		}
	}
	return nil
}

// secure makes a listener speak TLS.
func (b *server) secure(l net.Listener) net.Listener { return auth.Secure(l, b.doorway.tls) }

// checkDoors sees to it that addresses differ, and that TLS has what it needs.
func (s *settings) checkDoors(report func(path, format string, args ...any)) {
	taken, byTLS := map[string]string{}, ""
	for _, d := range s.doors() {
		if other := taken[d.address]; other != "" && !strings.HasSuffix(d.address, ":0") {
			report(d.key, "%s is the address of %s too", d.address, other)
		}
		taken[d.address] = d.key
		if d.tls {
			byTLS = d.key
		}
	}
	if s.Listen.Pulsar == "" && s.Listen.PulsarTLS == "" {
		report("listen.pulsar", "is empty, and so is listen.pulsar_tls: no client could connect")
	}
	for _, f := range []struct{ path, value string }{{"tls.cert_file", s.TLS.CertFile}, {"tls.key_file", s.TLS.KeyFile}} {
		if byTLS != "" && f.value == "" {
			report(byTLS, "wants %s beside it", f.path)
		}
	}
	for _, f := range []struct{ path, value string }{
		{"tls.cert_file", s.TLS.CertFile}, {"tls.key_file", s.TLS.KeyFile}, {"tls.client_ca_file", s.TLS.ClientCAFile},
	} {
		if byTLS == "" && f.value != "" {
			report(f.path, "has no use without listen.pulsar_tls or listen.admin_tls")
		}
	}
}

// checkAuth sees to it that clients can come in, and that nobody only seems to be kept out.
func (s *settings) checkAuth(report func(path, format string, args ...any)) {
	a := &s.Auth
	if a.Enabled && a.Anonymous+a.SecretKeyFile+a.PublicKeyFile+a.KeySetFile+a.KeySetURL+a.PasswordFile+s.TLS.ClientCAFile == "" {
		report("auth.enabled", "lets nobody in: set auth.token, auth.basic, tls.client_ca_file or auth.anonymous_role")
	}
	if a.Metrics && !a.Enabled {
		report("auth.authenticate_metrics", "requires auth.enabled: true")
	}
	s.checkKeySet(report)
	if _, said := s.origins["auth.enabled"]; said {
		return
	}
	for _, f := range []struct{ path, value string }{
		{"auth.anonymous_role", a.Anonymous}, {"auth.token.secret_key_file", a.SecretKeyFile}, {"auth.token.public_key_file", a.PublicKeyFile},
		{"auth.token.jwks_file", a.KeySetFile}, {"auth.token.jwks_url", a.KeySetURL},
		{"auth.basic.htpasswd_file", a.PasswordFile}, {"auth.superuser_roles", strings.Join(a.Superusers, ",")},
	} {
		if f.value != "" {
			report(f.path, "has no use without auth.enabled: true")
		}
	}
}

func (s *settings) checkKeySet(report func(path, format string, args ...any)) {
	const useless = "has no use without auth.token.jwks_file or auth.token.jwks_url"
	switch a := &s.Auth; {
	case a.KeySetFile != "" && a.KeySetURL != "":
		report("auth.token.jwks_url", "and auth.token.jwks_file are both set, keep one")
	case a.KeySetFile+a.KeySetURL != "":
		if a.Audience == "" {
			report("auth.token.audience", "is needed with a key set, or tokens that are meant for other services would count here")
		}
	case a.Audience != "":
		report("auth.token.audience", useless)
	case a.Issuer != "":
		report("auth.token.issuer", useless)
	}
}

// advertised are the addresses that clients are told, "" for the one that each has dialled.
// For those with TLS it is the same host, with the port that is listened on.
func (b *server) advertised() (plain, tls string) {
	configured := b.Listen.Advertised
	if configured == "" {
		return "", ""
	}
	if b.ports.pulsarTLS != nil {
		tls = "pulsar+ssl://" + withPort(advertisedHost(configured), portOf(b.ports.pulsarTLS))
	}
	return withPort(configured, portOf(b.ports.pulsar)), tls
}

// knownHosts returns a function that reports whether a DNS name is configured for this broker:
// in listen, or in the current TLS certificate.
func (b *server) knownHosts() func(string) bool {
	names := slices.Clone(b.Listen.AdminHosts)
	for _, address := range []string{b.Listen.Advertised, b.Listen.Admin, b.Listen.AdminTLS} {
		names = append(names, advertisedHost(address))
	}
	return func(host string) bool {
		if slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(strings.TrimSuffix(name, "."), host) }) {
			return true
		}
		certificate := b.doorway.shown()
		return certificate != nil && certificate.VerifyHostname(host) == nil
	}
}

// advertisedHost is listen.advertised without scheme and port.
func advertisedHost(configured string) string {
	host := strings.TrimSuffix(strings.TrimPrefix(configured, "pulsar://"), "/")
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// withPort completes an advertised host without a port by the one that is listened on.
func withPort(advertised string, port int) string {
	if advertised == "" || strings.Contains(advertised, "://") {
		return advertised
	}
	if _, _, err := net.SplitHostPort(advertised); err == nil {
		return advertised
	}
	return net.JoinHostPort(strings.Trim(advertised, "[]"), strconv.Itoa(port))
}
