package admin

import (
	"net/http"
	"sync"

	"wayside/edge/admin/console"
	"wayside/edge/admin/metrics"
	"wayside/edge/admin/rest"
	"wayside/edge/listener"
	"wayside/edge/memory"
)

// registerDataRoutes registers the endpoints that carry messages. It is called for the router of
// the admin listeners and for that of the data listeners.
func (s *Server) registerDataRoutes(rt *rest.Router) {
	s.publish.Register(rt)
	s.websocket.Register(rt)
}

func (s *Server) dataStatus() console.HTTPStatus {
	messages, failures := s.publish.Stats()
	return console.HTTPStatus{Connections: s.dataConns.count(), Messages: messages, Failures: failures}
}

// sections returns Options.Sections, and the status of the data endpoints once they are in use.
func (s *Server) sections() (all console.Sections) {
	if s.opts.Sections != nil {
		all = s.opts.Sections()
	}
	if status := s.dataStatus(); status != (console.HTTPStatus{}) || s.opts.DataListener != nil || s.opts.DataTLSListener != nil {
		all.HTTP = &status
	}
	if status := s.websocket.Stats(); status != (console.WebSocketStatus{}) {
		all.WebSocket = &status
	}
	return all
}

var (
	httpConnections = &metrics.Family{Name: "wayside_http_connections", Help: "Number of connections that publish over HTTP or use Pulsar's WebSocket API."}
	httpMessages    = &metrics.Family{Name: "wayside_http_messages_total", Help: "Messages stored through /publish and the REST producer.", Counter: true}
	httpFailures    = &metrics.Family{Name: "wayside_http_publish_failures_total", Help: "Requests to /publish and the REST producer that were admitted and then failed, in whole or in part.", Counter: true}

	websocketConnections = &metrics.Family{Name: "wayside_websocket_connections", Help: "Number of connections to Pulsar's WebSocket API, by type: producer, consumer or reader.", Labels: []string{"type"}}
	websocketDropped     = &metrics.Family{Name: "wayside_websocket_dropped_connections_total", Help: "Connections to Pulsar's WebSocket API that the broker closed because of an error.", Counter: true}
	websocketDeadLetters = &metrics.Family{Name: "wayside_websocket_dead_lettered_total", Help: "Messages moved by the dead letter policies of WebSocket consumers.", Counter: true}
)

// DataMetricFamilies describes the metrics of the endpoints that carry messages.
func DataMetricFamilies() []*metrics.Family {
	return []*metrics.Family{httpConnections, httpMessages, httpFailures, websocketConnections, websocketDropped, websocketDeadLetters}
}

func (s *Server) dataCollector() metrics.Collector {
	return metrics.Collector{Families: DataMetricFamilies(), Collect: func(to *metrics.Scrape) {
		status := s.dataStatus()
		to.Put(httpConnections, float64(status.Connections))
		to.Put(httpMessages, float64(status.Messages))
		to.Put(httpFailures, float64(status.Failures))

		ws := s.websocket.Stats()
		to.Put(websocketConnections, float64(ws.Producers), "producer")
		to.Put(websocketConnections, float64(ws.Consumers), "consumer")
		to.Put(websocketConnections, float64(ws.Readers), "reader")
		to.Put(websocketDropped, float64(ws.Dropped))
		to.Put(websocketDeadLetters, float64(ws.DeadLettered))
	}}
}

// The estimated memory of a connection in net/http, in bytes: buffers, two goroutines and a request.
const (
	dataConnBytes    = 32 << 10
	dataConnTLSBytes = 40 << 10 // in addition
)

// dataConns limits the connections that have made an authorized request to a data endpoint. Such a
// connection gives up its slot in its listener, so devices that wait for the disk or keep a
// WebSocket open cannot lock out an operator.
type dataConns struct {
	memory         *memory.Limiter
	limit, perHost int
	keepAlive      int // with more connections than this, each is closed after its response

	mu    sync.Mutex
	open  int
	hosts map[string]int
}

// admit implements rest.Config.AdmitData. A connection stays counted until it is closed.
func (d *dataConns) admit(w http.ResponseWriter, r *http.Request) error {
	c, ok := r.Context().Value(connKey{}).(*limitConn)
	if !ok {
		return nil
	}
	if !c.data.Load() {
		host := listener.HostOf(c.RemoteAddr())
		leave, err := d.enter(host, host == listener.HostOf(c.LocalAddr()), connBytes(r))
		if err != nil {
			return err
		}
		c.promote(leave)
	}
	if err := c.closed.Err(); err != nil {
		return err // evicted; the client would retry a message that is stored
	}
	if d.count() > d.keepAlive {
		w.Header().Set("Connection", "close")
	} else {
		w.Header().Del("Connection")
	}
	return nil
}

// connBytes estimates the memory of the connection of r.
func connBytes(r *http.Request) int64 {
	const fieldBytes = 100
	n := dataConnBytes + 2*len(r.RequestURI)
	if r.TLS != nil {
		n += dataConnTLSBytes
	}
	for name, values := range r.Header {
		for _, value := range values {
			n += fieldBytes + len(name) + len(value)
		}
	}
	return int64(n)
}

// enter counts a connection that needs the given memory, or returns a 503 error. As on the Pulsar
// listeners, a local client is exempt from the limit per host.
func (d *dataConns) enter(host string, local bool, bytes int64) (leave func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.open >= d.limit:
		return nil, rest.Errorf(http.StatusServiceUnavailable, "The broker has %d HTTP connections: retry, or raise limits.connections", d.open)
	case d.hosts[host] >= d.perHost && !local:
		return nil, rest.Errorf(http.StatusServiceUnavailable, "%s has %d HTTP connections: retry, or raise limits.connections_per_address", host, d.hosts[host])
	case !d.memory.FitsClients(bytes):
		return nil, rest.Errorf(http.StatusServiceUnavailable, "No memory is left for another connection: retry, or raise limits.memory")
	}
	d.memory.Objects().Add(bytes)
	d.open++
	d.hosts[host]++
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.memory.Objects().Add(-bytes)
		d.open--
		if d.hosts[host]--; d.hosts[host] == 0 {
			delete(d.hosts, host)
		}
	}, nil
}

func (d *dataConns) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.open
}
