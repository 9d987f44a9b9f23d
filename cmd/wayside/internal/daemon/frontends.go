package daemon

import (
	"context"
	"errors"
	"net"
	"sync"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin"
	"wayside/edge/pulsar"
)

func (b *server) startFrontEnds() error {
	clients, err := b.startPulsar()
	if err != nil {
		return err
	}
	b.pulsarServer.Store(clients)
	if err := b.startAdmin(clients); err != nil {
		return err
	}
	b.listeners.logAddresses(b.log, &b.Config)
	return nil
}

func (b *server) startPulsar() (*pulsar.Server, error) {
	server, err := pulsar.New(b.broker, b.pulsarOptions())
	if err != nil {
		return nil, exit.New(exit.Usage, "wrong configuration", "listen.advertised", err.Error())
	}
	var serving sync.WaitGroup
	serve := func(l net.Listener) {
		serving.Go(func() {
			if err := server.Serve(l); !errors.Is(err, pulsar.ErrServerClosed) {
				b.listenerErrs <- err
			}
		})
	}
	if b.listeners.pulsar != nil {
		serve(b.listeners.pulsar)
	}
	if b.listeners.pulsarTLS != nil {
		serve(b.wrapTLS(b.listeners.pulsarTLS))
	}
	b.push("clients", func(ctx context.Context) error {
		err := b.closeClients(ctx, server.Close)
		serving.Wait()
		return err
	})
	return server, nil
}

// closeClients lets clients have what they are owed. Those that do not take it are cut
// in time for the steps behind this one; what is theirs comes again.
func (b *server) closeClients(ctx context.Context, closing func(context.Context) error) error {
	own, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	err := closing(own)
	if err != nil && own.Err() != nil && ctx.Err() == nil {
		b.log.Warn("clients that did not take what they are owed were cut", "after", clientsTimeout)
		return nil
	}
	return err
}

func (b *server) pulsarOptions() pulsar.Options {
	o := pulsar.DefaultOptions()
	o.Logger = b.log
	o.MaxMessageSize = int(b.Limits.MessageSize)
	o.Connections, o.ConnectionsPerHost = int(b.Limits.Connections), int(b.Limits.PerAddress)
	o.Advertised, o.AdvertisedTLS = b.advertised()
	o.Authenticator = b.inbound.Authenticator
	o.ServerVersion = "Wayside " + host.ReadBuild().Version
	return o
}

func (b *server) startAdmin(clients *pulsar.Server) error {
	if b.listeners.admin == nil && b.listeners.adminTLS == nil {
		return nil
	}
	o := admin.DefaultOptions()
	o.Listener, o.TLSListener, o.Secure = b.listeners.admin, b.listeners.adminTLS, b.wrapTLS
	o.Broker, o.Logger = b.broker, b.log
	o.Version, o.KeepMoot = host.ReadBuild().Version, b.Topics.IgnoreUnsupportedPolicies
	o.PulsarPort, o.PulsarTLSPort = portOf(b.listeners.pulsar), portOf(b.listeners.pulsarTLS)
	o.Advertised, o.AdvertisedTLS = b.advertised()
	o.Clients = clients.Sessions
	o.KnownHost, o.AuthenticateMetrics = b.knownHosts(), b.Auth.Metrics
	o.Backups = b.startBackups()
	o.Uplink, o.Authenticator = &uplinkControl{b}, b.inbound.Authenticator
	o.Health = b.health
	o.Sections = func() admin.Sections { return admin.Sections{Data: new(b.dataDirStatus()), Uplink: b.uplinkStatus()} }
	o.Collectors = append(o.Collectors, b.certificateCollector(), b.diskCollector())
	if b.uplink != nil {
		o.Collectors = append(o.Collectors, newUplinkMetrics(b.uplink.Status))
	}
	server, err := admin.New(o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start admin", b.Listen.Admin, err.Error())
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := server.Serve(context.Background()); err != nil {
			b.listenerErrs <- err
		}
	}()
	b.push("admin", func(ctx context.Context) error {
		err := server.Close(ctx)
		<-ended
		return err
	})
	return nil
}
