package daemon

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/frontend/listener"
)

// listeners holds the bound sockets; each may be nil. They are bound before the data directory is
// created, so that a port conflict leaves no files.
type listeners struct {
	pulsar, pulsarTLS, admin, adminTLS, http, httpTLS net.Listener
	mqtt, mqttTLS, mqttWS, mqttWSS                    net.Listener
	kafka, kafkaTLS                                   net.Listener
}

// byKey returns the field for the listener with the given configuration key.
func (l *listeners) byKey(key string) *net.Listener {
	return map[string]*net.Listener{
		"listen.pulsar": &l.pulsar, "listen.pulsar_tls": &l.pulsarTLS, "listen.admin": &l.admin, "listen.admin_tls": &l.adminTLS,
		"listen.http": &l.http, "listen.http_tls": &l.httpTLS,
		"listen.mqtt": &l.mqtt, "listen.mqtt_tls": &l.mqttTLS, "listen.mqtt_ws": &l.mqttWS, "listen.mqtt_wss": &l.mqttWSS,
		"listen.kafka": &l.kafka, "listen.kafka_tls": &l.kafkaTLS,
	}[key]
}

func listen(cfg *config.Loaded) (l listeners, err error) {
	for _, spec := range cfg.Listeners() {
		if *l.byKey(spec.Key), err = host.Listen(spec.Address, spec.Key, spec.Flag); err != nil {
			l.close()
			return l, err
		}
	}
	return l, nil
}

func (l *listeners) close() {
	for _, each := range []net.Listener{l.pulsar, l.pulsarTLS, l.admin, l.adminTLS, l.http, l.httpTLS, l.mqtt, l.mqttTLS, l.mqttWS, l.mqttWSS, l.kafka, l.kafkaTLS} {
		if each != nil {
			_ = each.Close() // best-effort cleanup
		}
	}
}

// logAddresses logs each listener's address, scope and authentication mode.
func (l *listeners) logAddresses(log *slog.Logger, c *config.Config) {
	for _, spec := range c.Listeners() {
		at := (*l.byKey(spec.Key)).Addr()
		args := []any{"for", strings.TrimPrefix(spec.Key, "listen."), "address", at.String(), "reach", host.Scope(at), "auth", spec.AuthMode(c, host.Scope(at))}
		if hint := spec.RemoteHint(c, host.Scope(at)); hint != "" {
			args = append(args, "hint", hint)
		}
		log.Info("listening", args...)
	}
}

// portOf returns the port of l, or 0 if l is nil.
func portOf(l net.Listener) int {
	if l == nil {
		return 0
	}
	if tcp, ok := l.Addr().(*net.TCPAddr); ok {
		return tcp.Port
	}
	return 0
}

// secure returns l, which may be nil, as an endpoint with TLS.
func (s *server) secure(l net.Listener) listener.Endpoint {
	return listener.Endpoint{Listener: l, TLS: s.inbound.TLS}
}

// listenerOptions returns the options for the connections of a front end.
func (s *server) listenerOptions(protocol string) listener.Options {
	o := listener.DefaultOptions()
	o.Admission, o.Authenticator, o.Logger, o.Clients = s.admission, s.inbound.Authenticator, s.log, s.clients.FrontEnd(protocol)
	o.Connections, o.ConnectionsPerHost = int(s.Limits.Connections), int(s.Limits.PerAddress)
	return o
}

// serveEndpoints calls serve for each endpoint that has a listener, and pushes stop, which must end those calls.
func (s *server) serveEndpoints(name string, serve func(net.Listener) error, stop func(context.Context) error, endpoints ...listener.Endpoint) {
	var serving sync.WaitGroup
	for _, e := range endpoints {
		if e.Listener == nil {
			continue
		}
		serving.Go(func() {
			if err := serve(e); !errors.Is(err, listener.ErrServerClosed) {
				s.listenerErrs <- err
			}
		})
	}
	s.push(name, func(ctx context.Context) error {
		defer serving.Wait()
		return stop(ctx)
	})
}

// openFileLimit returns how many files the process may have open.
func openFileLimit() int {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return math.MaxInt32
	}
	return int(min(files.Cur, math.MaxInt32))
}

// advertised returns the addresses for lookup responses. Empty means the address that the client
// dialed. The TLS address has the same host and the TLS listener's port.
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
	for _, address := range []string{s.Listen.Advertised, s.Listen.Admin, s.Listen.AdminTLS, s.Listen.HTTP, s.Listen.HTTPTLS} {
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
