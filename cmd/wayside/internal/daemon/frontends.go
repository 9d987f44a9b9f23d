package daemon

import (
	"cmp"
	"context"
	"slices"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/frontend/pulsar"
)

func (s *server) startFrontEnds() error {
	s.admission = listener.NewAdmission(s.broker.Memory(), openFileLimit())
	if err := s.startMQTT(); err != nil {
		return err
	}
	if err := s.startKafka(); err != nil {
		return err
	}
	pulsarServer, err := s.startPulsar()
	if err != nil {
		return err
	}
	s.pulsarServer.Store(pulsarServer)
	if err := s.startAdmin(pulsarServer); err != nil {
		return err
	}
	s.listeners.logAddresses(s.log, &s.Config)
	return nil
}

func (s *server) startPulsar() (*pulsar.Server, error) {
	server, err := pulsar.New(s.broker, s.pulsarOptions())
	if err != nil {
		return nil, exit.New(exit.Usage, "invalid configuration", "listen.advertised", err.Error())
	}
	stop := func(ctx context.Context) error { return s.closeClients(ctx, server.Close) }
	s.serveEndpoints("clients", server.Serve, stop, listener.Endpoint{Listener: s.listeners.pulsar}, s.secure(s.listeners.pulsarTLS))
	return server, nil
}

// closeClients gives clients clientsTimeout to read their pending responses, and then disconnects
// them so that the remaining shutdown steps have time. Unacknowledged messages are redelivered
// later.
func (s *server) closeClients(ctx context.Context, closing func(context.Context) error) error {
	clientsCtx, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	err := closing(clientsCtx)
	if err != nil && clientsCtx.Err() != nil && ctx.Err() == nil {
		s.log.Warn("disconnected clients that did not read their pending responses", "after", clientsTimeout)
		return nil
	}
	return err
}

func (s *server) pulsarOptions() pulsar.Options {
	o := pulsar.DefaultOptions()
	o.Options = s.listenerOptions(clients.Pulsar)
	o.MaxMessageSize = int(s.Limits.MessageSize)
	o.Advertised, o.AdvertisedTLS = s.advertised()
	o.Tap = &s.tap
	o.ServerVersion = "Wayside " + host.ReadBuild().Version
	return o
}

func (s *server) startAdmin(pulsarServer *pulsar.Server) error {
	if cmp.Or(s.listeners.admin, s.listeners.adminTLS, s.listeners.http, s.listeners.httpTLS) == nil {
		return nil
	}
	o := admin.DefaultOptions()
	o.Listener, o.TLSListener = s.listeners.admin, s.listeners.adminTLS
	o.Options, o.Broker, o.TLS = s.listenerOptions(clients.HTTP), s.broker, s.inbound.TLS
	o.DataListener, o.DataTLSListener, o.Origins = s.listeners.http, s.listeners.httpTLS, s.Listen.HTTPOrigins
	o.MaxMessageSize = int(s.Limits.MessageSize)
	o.Version, o.IgnoreUnsupportedPolicies = host.ReadBuild().Version, s.Topics.IgnoreUnsupportedPolicies
	o.PulsarPort, o.PulsarTLSPort = portOf(s.listeners.pulsar), portOf(s.listeners.pulsarTLS)
	o.Advertised, o.AdvertisedTLS = s.advertised()
	o.Clients, o.Registry = pulsarServer.Sessions, s.clients
	o.KnownHost, o.AuthenticateMetrics = s.knownHosts(), s.Auth.Metrics
	o.Routes = slices.Concat(s.controlRoutes(), s.configRoutes(), s.mqttRoutes(), s.startBackups().routes())
	o.Health, o.History, o.ResidentMemory = s.health, s.history, host.ResidentMemory
	o.Tap = &s.tap
	o.Activity, o.Progress = s.activity, s.uplink.Progress
	o.Sections = func() console.Sections {
		components := map[string]any{}
		if status := s.mqttStatus(); status != nil {
			components["mqtt"] = status
		}
		if status := s.kafkaStatus(); status != nil {
			components["kafka"] = status
		}
		if status := s.rules.Status(); len(status) > 0 {
			components["rules"] = status
		}
		return console.Sections{Data: new(s.dataDirStatus()), Uplink: s.uplinkStatus(), Components: components}
	}
	o.Collectors = s.collectors()
	server, err := admin.New(o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start the admin server", s.Listen.Admin, err.Error())
	}
	s.adminServer.Store(server)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := server.Serve(context.Background()); err != nil {
			s.listenerErrs <- err
		}
	}()
	s.push("admin", func(ctx context.Context) error {
		err := server.Close(ctx)
		<-ended
		return err
	})
	return nil
}
