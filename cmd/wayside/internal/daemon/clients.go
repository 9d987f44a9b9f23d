package daemon

import (
	"context"
	"sync"
	"time"

	"wayside/edge/frontend/clients"
)

// startClientRegistry creates the registry that all front ends report to.
func (s *server) startClientRegistry() error {
	s.clients = clients.NewRegistry(time.Now)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.clients.Run(ctx) })
	s.push("client list", func(context.Context) error {
		cancel()
		running.Wait()
		return nil
	})
	return nil
}
