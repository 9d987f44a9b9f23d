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
	"wayside/edge/clients"
	"wayside/edge/listener"
	"wayside/edge/memory"
	"wayside/wire"
)

// Server serves a Broker over the Pulsar binary protocol. It is safe for concurrent use.
type Server struct {
	broker *broker.Broker
	opts   Options

	url, urlTLS          string // for LOOKUP responses
	proxied              bool   // clients keep using the address that they dialed
	deliveryBytes        int64
	maxStoreBytes        int64 // per connection: bytes of entries queued for the store
	readBuffers          *wire.BufferPool
	writeBuffers         *wire.BufferPool
	entryBuffers         entryPool
	queueChunks          sync.Pool // of *queueChunk
	batches              sync.Pool
	ackScratch           sync.Pool
	listLock             semaphore     // held while building a topic list, which can be large
	connections          atomic.Int64  // len(sessions), readable without the lock
	watchers             *memory.Quota // topic list watchers of all sessions
	preAuthMemory        preAuthMemory
	requests             chan struct{} // limits the concurrent requests of all sessions
	logLimiter           listener.LogLimiter
	admission            *listener.Admission // limits unauthenticated connections
	coordinatorConnected atomic.Bool         // a client has sent TC_CLIENT_CONNECT_REQUEST
	ctx                  context.Context     // canceled to close all connections immediately
	cancel               context.CancelCauseFunc
	wg                   sync.WaitGroup // sessions

	mu        sync.Mutex
	listeners map[net.Listener]struct{}
	sessions  map[*session]struct{}
	hosts     map[string]int // sessions per remote host
	closing   bool
	refused   refusedConnection // the most recent one
}

// refusedConnection records a connection that was refused because of a limit.
type refusedConnection struct {
	at    time.Time // monotonic
	host  string
	key   string // configuration key of the limit
	limit int
}

// ErrServerClosed is returned by Serve after Close.
var ErrServerClosed = errors.New("server closed")

// New returns a server for the given broker, which the caller must close after the server. It fails
// if an advertised address is invalid.
func New(broker *broker.Broker, o Options) (*Server, error) {
	s := &Server{
		broker: broker, opts: o,
		readBuffers:  wire.NewBufferPool(o.Buffers, bufferSize),
		writeBuffers: wire.NewBufferPool(o.Buffers, bufferSize),
		queueChunks:  sync.Pool{New: func() any { return new(queueChunk) }},
		batches:      sync.Pool{New: func() any { return new(writeBatch) }},
		ackScratch:   sync.Pool{New: func() any { return new(ackScratch) }},
		watchers:     memory.NewQuota(maxWatchersPerBroker),
		listLock:     make(semaphore, 1),
		listeners:    map[net.Listener]struct{}{}, sessions: map[*session]struct{}{}, hosts: map[string]int{},
	}
	s.logLimiter.Log = o.Logger
	s.admission = listener.NewAdmission(min(maxPreAuth, o.Connections/2), &s.logLimiter)
	s.admission.Clients = o.Clients
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.deliveryBytes = int64(o.DeliveryBytes)
	if s.deliveryBytes <= 0 {
		_, limit := broker.Memory().Usage(memory.PoolRead)
		s.deliveryBytes = min(max(limit/8, 64<<10), 1<<20)
	}
	_, publishLimit := broker.Memory().Usage(memory.PoolPublish)
	s.maxStoreBytes = max(publishLimit/3, 1)
	s.requests = make(chan struct{}, max(broker.Memory().Limit()/requestBytes, 2*int64(o.Requests), 1))
	s.preAuthMemory.limit = max(s.deliveryBytes, 1<<20)
	return s, s.initAdvertised()
}

// Serve accepts connections on l until Close is called or l fails, and then closes l. It may be
// called concurrently for several plain or TLS listeners.
func (s *Server) Serve(l net.Listener) error {
	defer l.Close()
	if !s.addListener(l) {
		return ErrServerClosed
	}
	backoff := minAcceptBackoff
	for {
		conn, err := l.Accept()
		if err == nil {
			backoff = minAcceptBackoff
			s.accept(conn)
			continue
		}
		if s.stopping() {
			return ErrServerClosed
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept: %w", err)
		}
		// Usually the process is out of file descriptors; retry with backoff.
		s.logLimiter.Warn("", "failed to accept a connection", "err", err)
		select {
		case <-time.After(backoff):
			backoff = min(2*backoff, maxAcceptBackoff)
		case <-s.ctx.Done():
		}
	}
}

// Backoff after a failed Accept.
const (
	minAcceptBackoff = 5 * time.Millisecond
	maxAcceptBackoff = time.Second
)

// addListener registers l for Close. It returns false if the server is already closing.
func (s *Server) addListener(l net.Listener) bool {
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

// accept starts a session for conn, or closes conn if a limit is reached.
func (s *Server) accept(conn net.Conn) {
	release := s.admission.Enter(s.ctx, conn)
	if release == nil {
		return
	}
	from := remoteHost(conn)
	s.mu.Lock()
	key, limit := s.reachedLimitLocked(conn)
	if key != "" {
		s.refused = refusedConnection{time.Now(), from, key, limit}
	}
	if key != "" || s.closing {
		s.mu.Unlock()
		release()
		conn.Close()
		if key != "" {
			s.logLimiter.Warn(from, "connection refused: too many connections", "peer", conn.RemoteAddr(), "key", key, "limit", limit)
			s.opts.Clients.Refuse(clients.Peer{Address: conn.RemoteAddr().String()}, clients.ReasonLimit, "",
				fmt.Sprintf("too many connections; close some or raise %s, which is %d", key, limit))
		}
		return
	}
	c := newSession(s, conn)
	c.releaseAdmission = release
	s.sessions[c] = struct{}{}
	s.connections.Add(1)
	s.hosts[from]++
	s.wg.Go(func() {
		c.serve()
		s.removeSession(c, from)
		release()
	})
	s.mu.Unlock()
}

// reachedLimitLocked returns the configuration key and value of the limit that excludes conn, or ""
// if there is none.
func (s *Server) reachedLimitLocked(conn net.Conn) (key string, limit int) {
	switch from := remoteHost(conn); {
	case len(s.sessions) >= s.opts.Connections:
		return "limits.connections", s.opts.Connections
	case s.hosts[from] >= s.opts.ConnectionsPerHost && from != listener.HostOf(conn.LocalAddr()):
		return "limits.connections_per_address", s.opts.ConnectionsPerHost
	}
	return "", 0
}

func (s *Server) removeSession(sess *session, from string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sessions, sess)
	s.connections.Add(-1)
	if s.hosts[from]--; s.hosts[from] == 0 {
		delete(s.hosts, from)
	}
}

// Problems reports a connection limit that has refused a client within the last minute and is
// still more than 90% used.
func (s *Server) Problems() (problems edge.Problems) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, open := s.refused, len(s.sessions)
	if r.key == "limits.connections_per_address" {
		open = s.hosts[r.host]
	}
	if time.Since(r.at) < time.Minute && open*10 > r.limit*9 {
		problems.Add("connections_refused", edge.SeverityWarning, "new clients are refused because %s (%d) is reached, most recently from %s; close clients or raise the limit",
			r.key, r.limit, r.host)
	}
	return problems
}

// Sessions returns the number of open connections.
func (s *Server) Sessions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.sessions)
}

// Close shuts down gracefully: it stops accepting and reading, writes all outstanding responses and
// closes the connections. If ctx ends first, it closes the remaining connections immediately and
// returns ctx's error. In both cases it returns after all goroutines have exited.
func (s *Server) Close(ctx context.Context) error {
	s.broker.BeginShutdown()
	s.mu.Lock()
	s.closing = true
	for l := range s.listeners {
		l.Close()
	}
	for c := range s.sessions {
		c.reader.src.stop()
	}
	s.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(ended)
	}()
	defer s.cancel(ErrServerClosed)
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
	}
	s.cancel(ErrServerClosed)
	<-ended
	return fmt.Errorf("close clients: %w", ctx.Err())
}

func remoteHost(conn net.Conn) string { return listener.HostOf(conn.RemoteAddr()) }
