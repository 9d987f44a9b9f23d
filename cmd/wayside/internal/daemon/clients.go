package daemon

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"wayside/edge/admin/metrics"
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

var (
	clientCount    = &metrics.Family{Name: "wayside_clients", Help: "Number of connected clients, by protocol.", Labels: []string{"protocol"}}
	stuckClients   = &metrics.Family{Name: "wayside_clients_stuck", Help: "Number of clients with a consumer that has messages and has made no progress for 30 seconds."}
	clientRefusals = &metrics.Family{
		Name: "wayside_client_refusals_total", Help: "Refused connections, requests and messages, and connections closed for an error, by reason.",
		Labels: []string{"reason"}, Counter: true,
	}
)

func (s *server) clientCollector() metrics.Collector {
	return metrics.Collector{Families: []*metrics.Family{clientCount, stuckClients, clientRefusals}, Collect: func(to *metrics.Scrape) {
		summary, refused := s.clients.Summary(), s.clients.RefusedByReason()
		for _, protocol := range slices.Sorted(maps.Keys(summary.ByProtocol)) {
			to.Put(clientCount, float64(summary.ByProtocol[protocol]), protocol)
		}
		to.Put(stuckClients, float64(summary.Stuck))
		for _, reason := range clients.Reasons() {
			to.Put(clientRefusals, float64(refused[reason]), string(reason))
		}
	}}
}
