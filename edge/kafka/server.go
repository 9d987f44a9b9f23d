package kafka

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/clients"
	"wayside/edge/kafka/api"
	"wayside/edge/listener"
)

// ErrServerClosed is returned by Serve after Close.
var ErrServerClosed = errors.New("server closed")

const (
	// maxPreAuth limits unauthenticated connections. They are also limited to half of
	// Options.Connections.
	maxPreAuth = 128
	// acceptBackoff is the pause after a failed Accept.
	acceptBackoff = 100 * time.Millisecond
)

// Server serves a Broker over the Kafka protocol. It is safe for concurrent use.
type Server struct {
	broker *broker.Broker
	opts   Options
	log    *slog.Logger
	stats  stats
	groups *coordinator

	producers *producerTable
	fetcher   *fetcher

	tenant, namespace string // the parts of Options.Namespace
	advertisedHost    string // "" for the local address of each connection
	advertisedPort    int32  // 0 for the local port of each connection

	requests   []requestType
	listing    chan struct{} // held while listing the topics, which can take much memory
	logLimiter listener.LogLimiter
	admission  *listener.Admission // limits unauthenticated connections
	ctx        context.Context     // canceled to close all connections immediately
	cancel     context.CancelCauseFunc
	wg         sync.WaitGroup // connections

	mu        sync.Mutex
	closing   bool
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}
	hosts     map[string]int // connections per remote host
	refused   refusedConnection
}

// stats holds the counters of api.Status.
type stats struct {
	recordsIn, recordsOut, bytesIn, bytesOut atomic.Int64
	refused, malformed, duplicates           atomic.Int64
	droppedBatches                           atomic.Int64
	skippedEntries, expiredGroups            atomic.Int64
	expiredMessages                          atomic.Int64
}

// refusedConnection records the latest connection that a limit has refused.
type refusedConnection struct {
	at    time.Time // monotonic
	host  string
	key   string // configuration key of the limit
	limit int
}

// New returns a server for the given broker, which the caller must close after the server. It fails
// if the namespace or the advertised address is invalid.
func New(b *broker.Broker, o Options) (*Server, error) {
	s := &Server{
		broker: b, opts: o, log: o.Logger, requests: requestTypes(), listing: make(chan struct{}, 1),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, hosts: map[string]int{},
	}
	s.tenant, s.namespace, _ = strings.Cut(o.Namespace, "/")
	if !edge.ValidPart(s.tenant) || !edge.ValidPart(s.namespace) {
		return nil, fmt.Errorf("namespace %q: must be tenant/namespace", o.Namespace)
	}
	var err error
	if s.advertisedHost, s.advertisedPort, err = ParseAdvertised(o.Advertised); err != nil {
		return nil, err
	}
	s.logLimiter.Log = o.Logger
	s.admission = listener.NewAdmission(min(maxPreAuth, o.Connections/2), &s.logLimiter)
	s.admission.Clients = o.Clients
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.producers = newProducerTable(s)
	s.fetcher = newFetcher(b.Memory(), max(b.Options().MaxUncompressedSize, o.MaxMessageSize))
	s.groups = newCoordinator(s)
	return s, nil
}

// Serve accepts connections on l until Close is called or l fails, and then closes l. It may be
// called concurrently for several plain or TLS listeners.
func (s *Server) Serve(l net.Listener) error {
	defer l.Close()
	s.mu.Lock()
	s.listeners[l] = struct{}{}
	s.mu.Unlock()
	for !s.isClosing() {
		nc, err := l.Accept()
		switch {
		case err == nil:
			s.accept(nc)
		case s.isClosing():
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept: %w", err)
		default: // usually the process is out of file descriptors
			s.logLimiter.Warn("", "failed to accept a Kafka connection", "err", err)
			time.Sleep(acceptBackoff)
		}
	}
	return ErrServerClosed
}

func (s *Server) isClosing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}

// accept serves nc, or closes it if a limit is reached.
func (s *Server) accept(nc net.Conn) {
	leave := s.admission.Enter(s.ctx, nc)
	if leave == nil {
		return
	}
	c := newConn(s, nc, leave)
	if err := s.add(c); err != nil {
		leave()
		c.cancel(err)
		_ = nc.Close()
		c.logClose(err)
	}
}

// add starts serving c, unless the server is closing or a connection limit is reached.
func (s *Server) add(c *conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closing:
		return ErrServerClosed
	case len(s.conns) >= s.opts.Connections:
		return s.refuseLocked(c, "limits.connections", s.opts.Connections)
	case s.hosts[c.host] >= s.opts.ConnectionsPerHost && c.host != listener.HostOf(c.nc.LocalAddr()):
		return s.refuseLocked(c, "limits.connections_per_address", s.opts.ConnectionsPerHost)
	}
	s.conns[c] = struct{}{}
	s.hosts[c.host]++
	s.wg.Go(func() {
		c.serve()
		s.remove(c)
	})
	return nil
}

func (s *Server) refuseLocked(c *conn, key string, limit int) error {
	s.refused = refusedConnection{time.Now(), c.host, key, limit}
	return closeErrorf(clients.ReasonLimit, "too many connections; close some or raise %s, which is %d", key, limit)
}

func (s *Server) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if s.hosts[c.host]--; s.hosts[c.host] == 0 {
		delete(s.hosts, c.host)
	}
}

// Status returns a snapshot of the server. It does not wait for the disk.
func (s *Server) Status() api.Status {
	s.mu.Lock()
	connections := len(s.conns)
	s.mu.Unlock()
	return api.Status{
		Connections:     connections,
		RecordsIn:       s.stats.recordsIn.Load(),
		RecordsOut:      s.stats.recordsOut.Load(),
		BytesIn:         s.stats.bytesIn.Load(),
		BytesOut:        s.stats.bytesOut.Load(),
		Refused:         s.stats.refused.Load(),
		Malformed:       s.stats.malformed.Load(),
		Duplicates:      s.stats.duplicates.Load(),
		DroppedBatches:  s.stats.droppedBatches.Load(),
		SkippedEntries:  s.stats.skippedEntries.Load(),
		ExpiredGroups:   s.stats.expiredGroups.Load(),
		ExpiredMessages: s.stats.expiredMessages.Load(),
		Groups:          s.groups.status(),
	}
}

// Problems reports a connection limit that has refused a client within the last minute and is
// still more than 90% used.
func (s *Server) Problems() (problems edge.Problems) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, open := s.refused, len(s.conns)
	if r.key == "limits.connections_per_address" {
		open = s.hosts[r.host]
	}
	if time.Since(r.at) < time.Minute && open*10 > r.limit*9 {
		problems.Add("connections_refused", edge.SeverityWarning, "new Kafka clients are refused because %s (%d) is reached, most recently from %s; close clients or raise the limit",
			r.key, r.limit, r.host)
	}
	return problems
}

// Close shuts down gracefully: it stops accepting and reading, answers the Produce requests that it
// has read and closes the connections. If ctx ends first, it closes the remaining connections
// immediately and returns ctx's error. In both cases it returns after all goroutines have exited.
func (s *Server) Close(ctx context.Context) error {
	s.broker.BeginShutdown()
	s.mu.Lock()
	already := s.closing
	s.closing = true
	for l := range s.listeners {
		_ = l.Close() // Serve closes it too
	}
	for c := range s.conns {
		c.stopReading(ErrServerClosed)
	}
	s.mu.Unlock()
	if already {
		return nil
	}
	defer s.cancel(ErrServerClosed)
	stop := context.AfterFunc(ctx, func() { s.cancel(ErrServerClosed) })
	s.wg.Wait()
	s.fetcher.batches.Close()
	s.groups.close()
	s.producers.close()
	var err error
	if !stop() {
		err = fmt.Errorf("close Kafka clients: %w", ctx.Err())
	}
	return err
}
