package daemon

import (
	"log/slog"
	"net"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/listener"
)

// listeners are bound before the data directory is touched, so that a port that is
// taken leaves nothing behind. Each may be nil.
type listeners struct{ pulsar, pulsarTLS, admin, adminTLS net.Listener }

// byKey returns the field for the listener with the given configuration key.
func (l *listeners) byKey(key string) *net.Listener {
	return map[string]*net.Listener{
		"listen.pulsar": &l.pulsar, "listen.pulsar_tls": &l.pulsarTLS, "listen.admin": &l.admin, "listen.admin_tls": &l.adminTLS,
	}[key]
}

func listen(s *config.Loaded) (l listeners, err error) {
	for _, d := range s.Listeners() {
		if *l.byKey(d.Key), err = host.Listen(d.Address, d.Key, d.Flag); err != nil {
			l.close()
			return l, err
		}
	}
	return l, nil
}

func (l *listeners) close() {
	for _, each := range []net.Listener{l.pulsar, l.pulsarTLS, l.admin, l.adminTLS} {
		if each != nil {
			_ = each.Close() // nobody has connected that would be told
		}
	}
}

// logAddresses logs where clients are awaited, and whether from elsewhere too.
func (l *listeners) logAddresses(log *slog.Logger, c *config.Config) {
	for _, d := range c.Listeners() {
		at := (*l.byKey(d.Key)).Addr()
		args := []any{"for", strings.TrimPrefix(d.Key, "listen."), "address", at.String(), "reach", host.Scope(at), "auth", d.AuthMode(c, host.Scope(at))}
		if hint := d.RemoteHint(c, host.Scope(at)); hint != "" {
			args = append(args, "hint", hint)
		}
		log.Info("listening", args...)
	}
}

// portOf is the port of a listener, 0 for none.
func portOf(l net.Listener) int {
	if l == nil {
		return 0
	}
	if tcp, ok := l.Addr().(*net.TCPAddr); ok {
		return tcp.Port
	}
	return 0
}

// wrapTLS makes a listener speak TLS.
func (s *server) wrapTLS(l net.Listener) net.Listener { return listener.NewTLS(l, s.inbound.TLS) }

// advertised are the addresses that clients are told, "" for the one that each has dialled.
// For those with TLS it is the same host, with the port that is listened on.
func (s *server) advertised() (plain, tls string) {
	configured := s.Listen.Advertised
	if configured == "" {
		return "", ""
	}
	if s.listeners.pulsarTLS != nil {
		tls = "pulsar+ssl://" + config.WithPort(config.AdvertisedHost(configured), portOf(s.listeners.pulsarTLS))
	}
	return config.WithPort(configured, portOf(s.listeners.pulsar)), tls
}

// knownHosts returns a function that reports whether a DNS name is configured for this broker:
// in listen, or in the current TLS certificate.
func (s *server) knownHosts() func(string) bool {
	names := slices.Clone(s.Listen.AdminHosts)
	for _, address := range []string{s.Listen.Advertised, s.Listen.Admin, s.Listen.AdminTLS} {
		names = append(names, config.AdvertisedHost(address))
	}
	return func(host string) bool {
		if slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(strings.TrimSuffix(name, "."), host) }) {
			return true
		}
		certificate := s.inbound.Certificate()
		return certificate != nil && certificate.VerifyHostname(host) == nil
	}
}
