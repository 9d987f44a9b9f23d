package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"
)

// listeners are bound before the data directory is touched, so that a port that is
// taken leaves nothing behind. Each may be nil.
type listeners struct{ pulsar, pulsarTLS, admin, adminTLS net.Listener }

// door is a configured listener.
type door struct {
	address, key, flag string
	tls                bool
}

// doors returns the enabled listeners.
func (c *Config) doors() []door {
	all := []door{
		{address: c.Listen.Pulsar, key: "listen.pulsar", flag: "--listen"},
		{address: c.Listen.PulsarTLS, key: "listen.pulsar_tls", flag: "--set", tls: true},
		{address: c.Listen.Admin, key: "listen.admin", flag: "--admin"},
		{address: c.Listen.AdminTLS, key: "listen.admin_tls", flag: "--set", tls: true},
	}
	return slices.DeleteFunc(all, func(d door) bool { return d.address == "" })
}

// byKey returns the field for the listener with the given configuration key.
func (l *listeners) byKey(key string) *net.Listener {
	return map[string]*net.Listener{
		"listen.pulsar": &l.pulsar, "listen.pulsar_tls": &l.pulsarTLS, "listen.admin": &l.admin, "listen.admin_tls": &l.adminTLS,
	}[key]
}

func bindPorts(s *settings) (l listeners, err error) {
	for _, d := range s.doors() {
		if *l.byKey(d.key), err = bindOne(d.address, d.key, d.flag); err != nil {
			l.close()
			return l, err
		}
	}
	return l, nil
}

func bindOne(address, key, flag string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case err == nil:
		return l, nil
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, failed(exitFailed, "port is taken", address, fmt.Sprintf("another program listens there, stop it or set %s with %s", key, flag))
	case errors.Is(err, syscall.EACCES):
		return nil, failed(exitFailed, "may not listen", address, "ports under 1024 need the right to, set "+key+" with "+flag)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, failed(exitFailed, "no such address on this machine", address, "set "+key+" with "+flag)
	}
	return nil, failed(exitFailed, "cannot listen", address, fmt.Sprintf("%v, set %s with %s", rootCause(err), key, flag))
}

func (l *listeners) close() {
	for _, each := range []net.Listener{l.pulsar, l.pulsarTLS, l.admin, l.adminTLS} {
		if each != nil {
			_ = each.Close() // nobody has connected that would be told
		}
	}
}

// tell logs where clients are awaited, and whether from elsewhere too.
func (l *listeners) tell(log *slog.Logger, c *Config) {
	for _, d := range c.doors() {
		at := (*l.byKey(d.key)).Addr()
		args := []any{"for", strings.TrimPrefix(d.key, "listen."), "address", at.String(), "reach", reachOf(at), "auth", d.auth(c, reachOf(at))}
		if hint := d.remoteHint(c, reachOf(at)); hint != "" {
			args = append(args, "hint", hint)
		}
		log.Info("listening", args...)
	}
}

// remoteHint says how to accept remote Pulsar clients if this listener is the only one and is on
// loopback. Otherwise it returns "".
func (d *door) remoteHint(c *Config, reach string) string {
	if d.key != "listen.pulsar" || reach != reachHere || c.Listen.PulsarTLS != "" {
		return ""
	}
	return `to accept remote clients, set listen.pulsar to ":6650" (or pass --listen :6650) and set auth.enabled`
}

// auth says whether those who come by a door are asked who they are.
func (d *door) auth(c *Config, reach string) string {
	switch {
	case c.Auth.Enabled:
		return "on"
	case d.tls && c.TLS.ClientCAFile != "":
		return "by certificate, who has one may do everything"
	case reach != reachHere:
		return "off, who gets here may do everything"
	}
	return "off"
}

// reachHere is the reach of a listener on loopback.
const reachHere = "this machine only"

func reachOf(a net.Addr) string {
	tcp, ok := a.(*net.TCPAddr)
	switch {
	case ok && tcp.IP.IsLoopback():
		return reachHere
	case ok && (tcp.IP == nil || tcp.IP.IsUnspecified()):
		return "all addresses"
	}
	return "one address"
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
