package daemon

import (
	"context"
	"errors"
	"net"
	"sync"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/clients"
	"wayside/edge/kafka"
)

// startKafka serves the Kafka listeners, if there are any.
func (s *server) startKafka() error {
	if !s.KafkaEnabled() {
		return nil
	}
	o := config.KafkaOptions(&s.Config)
	o.Logger, o.Authenticator, o.Clients = s.log, s.inbound.Authenticator, s.clients.FrontEnd(clients.Kafka)
	server, err := kafka.New(s.broker, o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start the Kafka listener", s.dataDir.Path, err.Error())
	}
	s.kafkaServer.Store(server)
	var serving sync.WaitGroup
	serve := func(l net.Listener) {
		serving.Go(func() {
			if err := server.Serve(l); !errors.Is(err, kafka.ErrServerClosed) {
				s.listenerErrs <- err
			}
		})
	}
	if l := s.listeners.kafka; l != nil {
		serve(l)
	}
	if l := s.listeners.kafkaTLS; l != nil {
		serve(s.withTLS(l, clients.Kafka))
	}
	s.push("Kafka", func(ctx context.Context) error {
		err := s.closeClients(ctx, server.Close)
		serving.Wait()
		return err
	})
	return nil
}
