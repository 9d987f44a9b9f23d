package pulsar

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/listener"
	"wayside/edge/memory"
	"wayside/wire"
)

// Server speaks the Pulsar protocol to clients on behalf of a Broker.
type Server struct {
	broker *broker.Broker
	opts   Options

	url, urlTLS   string // what LOOKUP answers
	proxied       bool   // clients stay on the address that they dialled
	deliveryBytes int64
	ahead         int64 // bytes of entries that a connection may have before the store
	readers       *wire.Buffers
	writers       *buffers
	entries       entries
	pieces        sync.Pool // of queue
	batches       sync.Pool
	acks          sync.Pool
	listing       turn         // to list topics
	connections   atomic.Int64 // len(sessions), readable without the lock
	watching      atomic.Int64 // watchers of all sessions
	logins        loginMemory
	requests      chan struct{} // semaphore of the requests of all sessions
	complaints    listener.LogLimiter
	lobby         *listener.Admission // of those who are not logged in
	coordinating  atomic.Bool         // somebody has asked for the transaction coordinator
	run           context.Context     // ends when connections are to be cut
	cut           context.CancelCauseFunc
	wg            sync.WaitGroup // sessions

	mu        sync.Mutex
	listeners map[net.Listener]struct{}
	sessions  map[*session]struct{}
	hosts     map[string]int // how many of them each has
	closing   bool
	refused   refusedConnection // the latest
}

// refusedConnection records a connection that a limit has refused.
type refusedConnection struct {
	at    time.Time // monotonic
	host  string
	key   string // of the limit's setting
	limit int
}

// ErrServerClosed is what Serve returns after Close.
var ErrServerClosed = errors.New("server closed")

// New makes a server for a broker, which stays its caller's. It fails on an address
// that cannot be advertised.
func New(broker *broker.Broker, o Options) (*Server, error) {
	s := &Server{
		broker: broker, opts: o,
		readers:   wire.NewBuffers(o.Buffers, bufferSize),
		writers:   newBuffers(o.Buffers),
		pieces:    sync.Pool{New: func() any { return new(piece) }},
		batches:   sync.Pool{New: func() any { return new(batch) }},
		acks:      sync.Pool{New: func() any { return new(acks) }},
		listing:   make(turn, 1),
		listeners: map[net.Listener]struct{}{}, sessions: map[*session]struct{}{}, hosts: map[string]int{},
	}
	s.complaints.Log = o.Logger
	s.lobby = listener.NewAdmission(min(strangers, o.Connections/2), &s.complaints)
	s.run, s.cut = context.WithCancelCause(context.Background())
	s.deliveryBytes = int64(o.DeliveryBytes)
	if s.deliveryBytes <= 0 {
		_, limit := broker.Memory().Usage(memory.PoolRead)
		s.deliveryBytes = min(max(limit/8, 64<<10), 1<<20)
	}
	_, publishes := broker.Memory().Usage(memory.PoolPublish)
	s.ahead = max(publishes/3, 1)
	s.requests = make(chan struct{}, max(broker.Memory().Limit()/requestBytes, 2*int64(o.Requests), 1))
	s.logins.limit = max(s.deliveryBytes, 1<<20)
	return s, s.advertise()
}

// Serve accepts clients on l until Close or until l fails, and closes l. It may be
// called for several listeners, which may be those of TLS.
func (s *Server) Serve(l net.Listener) error {
	defer l.Close() //nolint:errcheck // it was only read from
	if !s.watch(l) {
		return ErrServerClosed
	}
	pause := acceptPause
	for {
		conn, err := l.Accept()
		if err == nil {
			pause = acceptPause
			s.welcome(conn)
			continue
		}
		if s.stopping() {
			return ErrServerClosed
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept: %w", err)
		}
		// Out of descriptors, most likely: others will be closed.
		s.complaints.About("", "cannot accept connections", "error", err)
		select {
		case <-time.After(pause):
			pause = min(2*pause, maxAcceptPause)
		case <-s.run.Done():
		}
	}
}

// Pauses after a failed accept.
const (
	acceptPause    = 5 * time.Millisecond
	maxAcceptPause = time.Second
)

// watch notes a listener for Close.
func (s *Server) watch(l net.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return false
	}
	s.listeners[l] = struct{}{}
	return true
}

func (s *Server) stopping() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closing
}

// welcome starts the session of a new connection, or closes it if there are too many.
func (s *Server) welcome(conn net.Conn) {
	known := s.lobby.Enter(s.run, conn)
	if known == nil {
		return
	}
	from := host(conn)
	s.mu.Lock()
	key, limit := s.reachedLocked(conn)
	if key != "" {
		s.refused = refusedConnection{time.Now(), from, key, limit}
	}
	if key != "" || s.closing {
		s.mu.Unlock()
		known()
		conn.Close() //nolint:errcheck // nobody is told
		if key != "" {
			s.complaints.About(from, "too many connections, one more closed", "peer", conn.RemoteAddr(), "key", key, "limit", limit)
		}
		return
	}
	c := newSession(s, conn)
	c.known = known
	s.sessions[c] = struct{}{}
	s.connections.Add(1)
	s.hosts[from]++
	s.wg.Go(func() {
		c.serve()
		s.forget(c, from)
		known()
	})
	s.mu.Unlock()
}

// reachedLocked names the limit that keeps a connection out, "" for none.
func (s *Server) reachedLocked(conn net.Conn) (key string, limit int) {
	switch from := host(conn); {
	case len(s.sessions) >= s.opts.Connections:
		return "limits.connections", s.opts.Connections
	case s.hosts[from] >= s.opts.ConnectionsPerHost && from != listener.HostOf(conn.LocalAddr()):
		return "limits.connections_per_address", s.opts.ConnectionsPerHost
	}
	return "", 0
}

func (s *Server) forget(c *session, from string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sessions, c)
	s.connections.Add(-1)
	if s.hosts[from]--; s.hosts[from] == 0 {
		delete(s.hosts, from)
	}
}

// Problems reports a connection limit that has refused a client within the last minute and is
// still more than 90% used.
func (s *Server) Problems() (l edge.Problems) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, open := s.refused, len(s.sessions)
	if r.key == "limits.connections_per_address" {
		open = s.hosts[r.host]
	}
	if time.Since(r.at) < time.Minute && open*10 > r.limit*9 {
		l.Add("connections_refused", edge.SeverityWarning, "new clients are refused because %s (%d) is reached, most recently from %s; close clients or raise the limit",
			r.key, r.limit, r.host)
	}
	return l
}

// Sessions counts the connected clients.
func (s *Server) Sessions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sessions)
}

// Close stops in order: no new clients, nothing more is read, what clients are owed is
// answered and written, connections are closed. When ctx ends first the rest is cut.
// It returns when all goroutines have ended, with ctx's error if they were cut.
func (s *Server) Close(ctx context.Context) error {
	s.broker.Stopping()
	s.mu.Lock()
	s.closing = true
	for l := range s.listeners {
		l.Close() //nolint:errcheck // it was only read from
	}
	for c := range s.sessions {
		c.src.stop()
	}
	s.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(ended)
	}()
	defer s.cut(ErrServerClosed)
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
	}
	s.cut(ErrServerClosed)
	<-ended
	return fmt.Errorf("close clients: %w", ctx.Err())
}

func host(conn net.Conn) string { return listener.HostOf(conn.RemoteAddr()) }
