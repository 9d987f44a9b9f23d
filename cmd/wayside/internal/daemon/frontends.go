package daemon

import (
	"cmp"
	"context"
	"io"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/daemon/health"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/edge/async"
	"wayside/edge/component"
	"wayside/edge/conn/listener"
	"wayside/edge/frontend/pulsar"
	"wayside/uplink"
)

// startFrontEnds starts those of the core: the Pulsar protocol, and the HTTP server with the given routes.
func (s *server) startFrontEnds(
	c core, nw network, fw forwarding, components *componentSet, m monitoring, routes []rest.Route,
) error {
	shared := s.listenerOptions(nw, c.admission, pulsar.Protocol)
	server, err := pulsar.New(c.broker, s.pulsarOptions(shared, nw.listeners, fw.uplink, components.hooks))
	if err != nil {
		return exit.New(exit.Usage, "invalid configuration", "listen.advertised", err.Error())
	}

	s.serve(server.Serve, s.endpoint(nw, "listen.pulsar"), s.endpoint(nw, "listen.pulsar_tls"))
	s.push("clients", func(ctx context.Context) error { return component.CloseClients(ctx, s.log, server.Close) })
	m.checker.AddSource(func(edge.Problems) edge.Problems { return server.Problems() })

	o := s.adminOptions(c, nw, fw, m)
	o.Socket = s.listenSocket(c.dir)
	o.Services = components.services
	o.Clients = server.Sessions
	o.Routes = append(routes, rest.Route{
		Pattern:    "GET " + console.LocalLoginPath,
		Permission: rest.Superuser,
		Handler:    nw.localLogin,
	})
	if cmp.Or(o.Socket, o.Listener, o.TLSListener, o.DataListener, o.DataTLSListener) != nil {
		s.startAdmin(o, m.checker)
	}

	nw.listeners.logAddresses(s.log, &s.Config)

	return nil
}

func (s *server) pulsarOptions(shared listener.Options, bound listeners, up *uplink.Uplink, all hooks) pulsar.Options {
	o := pulsar.DefaultOptions()
	o.Options = shared
	o.MaxMessageSize = int(s.Limits.MessageSize)
	o.Advertised, o.AdvertisedTLS = s.advertised(bound)
	o.Tap = &s.tap
	o.Guard = component.Find[component.Guard](s.Components)
	o.ServerVersion = "Wayside " + host.ReadBuild().Version
	if up != nil {
		o.UplinkClientName = up.ClientName()
	}

	for _, h := range all {
		if h.MQTTTopics != nil {
			o.MQTTTopics = h.MQTTTopics
		}
	}

	return o
}

// backUp implements admin.Options.Backup.
func backUp(
	ctx context.Context, store *boltstore.Store, up *uplink.Uplink,
	add func(name string, size int64, content io.Reader) error,
) error {
	cut := func(takeSnapshot func() error) error {
		if up != nil {
			release := up.HoldInput(ctx)
			defer release()
		}

		// The backup would otherwise lack the lingering messages and the latest acknowledgements.
		_ = async.Wait(ctx, store.Commit) // takeSnapshot reports a failure

		return takeSnapshot()
	}

	return store.BackupAt(ctx, cut, add)
}

func (s *server) adminOptions(c core, nw network, fw forwarding, m monitoring) admin.Options {
	o := admin.DefaultOptions()
	l := nw.listeners
	o.Listener = l["listen.admin"]
	o.TLSListener = l["listen.admin_tls"]
	o.DataListener = l["listen.http"]
	o.DataTLSListener = l["listen.http_tls"]
	o.Sessions = nw.inbound.Sessions

	o.Options = s.listenerOptions(nw, c.admission, rest.ProtocolHTTP)
	o.Broker = c.broker
	o.TLS = nw.inbound.TLS
	o.Origins = s.Listen.HTTPOrigins
	o.MaxMessageSize = int(s.Limits.MessageSize)
	o.Version = host.ReadBuild().Version
	o.IgnoreUnsupportedPolicies = s.Topics.IgnoreUnsupportedPolicies
	o.PulsarPort = l.port("listen.pulsar")
	o.PulsarTLSPort = l.port("listen.pulsar_tls")
	o.Advertised, o.AdvertisedTLS = s.advertised(l)
	o.Registry = nw.clients
	o.KnownHost = s.knownHosts(nw.inbound)
	o.AuthenticateMetrics = s.Auth.Metrics
	o.Backup = func(ctx context.Context, add func(string, int64, io.Reader) error) error {
		return backUp(ctx, c.store, fw.uplink, add)
	}
	o.Health = m.health
	o.HideInternalNames = s.hideInternalNames
	o.PublishRules = s.publishRules()
	o.History = m.history
	o.ResidentMemory = host.ResidentMemory
	o.Tap = &s.tap
	o.Activity = c.activity
	o.Progress = fw.uplink.Progress
	o.Sections = func() console.Sections {
		return console.Sections{
			Data:       new(m.disk.Status()),
			Uplink:     s.uplinkStatus(fw, c.edgeID),
			Components: component.Status(s.Components),
		}
	}
	o.Collectors = s.collectors(c, nw, fw.uplink, m)

	return o
}

func (s *server) startAdmin(o admin.Options, checker *health.Checker) {
	server := admin.New(o)
	checker.AddSource(func(edge.Problems) edge.Problems { return server.Problems() })
	s.serving.Go(func() {
		if err := server.Serve(context.Background()); err != nil {
			s.listenerErrs <- err
		}
	})
	s.push("admin", func(ctx context.Context) error { return component.CloseClients(ctx, s.log, server.Close) })
}
