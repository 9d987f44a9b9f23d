package mqtt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/clients"
	"wayside/edge/inproc"
	"wayside/edge/internal/async"
	"wayside/edge/kvlog"
	"wayside/edge/listener"
	"wayside/edge/memory"
	"wayside/edge/mqtt/acl"
	"wayside/edge/mqtt/api"
	"wayside/edge/mqtt/filter"
	"wayside/edge/mqtt/internal/packet"
	"wayside/edge/tap"
	"wayside/wire"
)

const (
	maxPreAuth = 128 // connections that have not authenticated yet
	// pollInterval is how often starting and stopping check whether the routers have caught up.
	pollInterval = 2 * time.Millisecond
)

// ErrServerClosed is returned by Serve after Close.
var ErrServerClosed = errors.New("server closed")

// Server serves a Broker over MQTT. It is safe for concurrent use.
type Server struct {
	broker     *broker.Broker
	store      edge.Store
	opts       Options
	started    time.Time
	logs       []*messageLog // the default one first
	mappedLogs []*messageLog // by index in Options.Mappings
	state      *kvlog.Table
	// checkpointBytes is the number of routed bytes that causes a checkpoint.
	checkpointBytes int64
	// replayOnly is set if the server only routes the backlog of a former layout.
	replayOnly bool

	logLimiter   listener.LogLimiter
	admission    *listener.Admission
	batches      wire.BatchReader
	writeBatches sync.Pool    // of *writeBatch
	connectBytes atomic.Int64 // of large CONNECT packets that are being read

	ctx            context.Context // canceled at the end of Close
	cancel         context.CancelFunc
	wg             sync.WaitGroup // connections
	background     sync.WaitGroup // all other goroutines
	maintenanceDue chan struct{}
	checkpointDue  chan struct{}

	mu        sync.Mutex
	closing   bool
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}
	connected int            // connections that have a session
	hosts     map[string]int // the same per remote host

	sessions      sessionTable
	subscriptions filter.Trie[*subscription]
	groups        map[string][]*group // by name
	retained      retainedStore
	queues        queueSet
	loader        loader
	buffers       bufferBudget

	acl         *acl.List
	accessEpoch uint64
	inflight    int64           // messages in flight on all connections
	routedBytes int64           // since the last checkpoint
	routings    uint64          // numbers the calls of routeLocked
	matches     []*subscription // its scratch space
	counters    api.Counters
	refusedAt   time.Time // when a limit last refused a connection; monotonic
}

// New returns a server for a broker and its store. It restores the sessions, replays what was not
// routed before the last stop, and publishes the wills of the connections that ended with it.
// The broker must use o.SystemSubscription, and must be closed after the server.
func New(b *broker.Broker, store edge.Store, o Options) (*Server, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := newServer(b, store, o)
	if err := s.start(); err != nil {
		return nil, errors.Join(err, s.abort(context.Background()))
	}
	return s, nil
}

func newServer(b *broker.Broker, store edge.Store, o Options) *Server {
	s := &Server{
		broker: b, store: store, opts: o, started: time.Now(), acl: o.ACL, accessEpoch: 1,
		maintenanceDue: make(chan struct{}, 1), checkpointDue: make(chan struct{}, 1),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, hosts: map[string]int{}, groups: map[string][]*group{},
		sessions: sessionTable{
			byClientID: map[string]*session{}, persistent: map[uint64]*session{}, unsaved: map[*session]struct{}{},
			quota: memory.NewQuota(int64(o.Sessions)),
		},
		buffers: bufferBudget{limiter: b.Memory()},
	}
	s.checkpointBytes = maxCheckpointBytes
	if store.Stats().Quota > 0 {
		s.checkpointBytes = min(s.checkpointBytes, store.Stats().Quota/16)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.logLimiter.Log, s.retained.srv, s.loader.srv = o.Logger, s, s
	s.writeBatches.New = func() any { return new(writeBatch) }
	s.admission = listener.NewAdmission(min(maxPreAuth, o.Connections/2), &s.logLimiter)
	s.admission.Clients = o.Clients
	s.queues = newQueueSet(s)
	names := o.Topics()
	for i, name := range names {
		l := &messageLog{srv: s, name: name, key: name.String(), number: i, disconnected: make(chan struct{}, 1)}
		l.router.log, l.router.wake, l.router.inbox.router = l, make(chan struct{}, 1), &l.router
		s.logs = append(s.logs, l)
	}
	for _, m := range o.Mappings {
		l := s.logs[slices.Index(names, m.Topic)]
		s.mappedLogs = append(s.mappedLogs, l)
		if l.defaultTopic == "" && !filter.HasWildcard(m.Filter) {
			l.defaultTopic = m.Filter
		}
	}
	return s
}

func (s *Server) start() error {
	if err := s.applyLayout(); err != nil {
		return err
	}
	if err := s.restore(); err != nil {
		return err
	}
	if err := s.resumeTimers(); err != nil {
		return fmt.Errorf("restore the MQTT wills: %w", err)
	}
	return nil
}

// restore loads the state, starts the background work and waits for the routers' replay.
func (s *Server) restore() (err error) {
	tables := kvlog.Options{Account: s.broker.Memory().Pinned(), Logger: s.opts.Logger}
	if s.state, err = kvlog.Open(s.store, stateTable, tables); err != nil {
		return fmt.Errorf("open the MQTT sessions: %w", err)
	}
	if err := s.retained.open(); err != nil {
		return fmt.Errorf("open the retained MQTT messages: %w", err)
	}
	for _, l := range s.logs {
		if err := l.connect(); l.router.consumer == nil {
			return fmt.Errorf("open topic %s for MQTT: %w", l.name, err)
		} else if err != nil { // a full store must not keep clients from draining their queues
			async.Signal(l.disconnected)
		}
	}
	if err := s.restoreSessions(); err != nil {
		return fmt.Errorf("restore the MQTT sessions: %w", err)
	}
	for _, l := range s.logs {
		s.background.Go(l.router.run)
		s.background.Go(l.reconnectLoop)
	}
	s.background.Go(s.maintenanceLoop)
	s.background.Go(s.checkpointLoop)
	for _, l := range s.logs {
		s.poll(s.ctx, func() bool { return !l.router.hasUnrouted(l.router.replayEnd) })
		l.router.applyUnroutedOrigins()
	}
	return nil
}

// poll waits until done returns true. It gives up when ctx ends, or when the routers make no progress
// because of a full store or an open transaction.
func (s *Server) poll(ctx context.Context, done func() bool) {
	const noProgressTimeout = 3 * time.Second
	var routings uint64
	for last := time.Now(); !done() && ctx.Err() == nil && time.Since(last) < noProgressTimeout; time.Sleep(pollInterval) {
		s.mu.Lock()
		if s.routings != routings || s.queues.copying > 0 && !s.queues.stalled() {
			routings, last = s.routings, time.Now()
		}
		s.mu.Unlock()
	}
}

func (s *Server) peer() inproc.Peer {
	return inproc.Peer{Addr: "mqtt", Role: edge.SystemPrincipal, ClientVersion: s.opts.Version}
}

func (s *Server) uptime() time.Duration { return time.Since(s.started) }

// afterFuncLocked calls fn with s.mu held after d, unless the server is closing by then.
func (s *Server) afterFuncLocked(d time.Duration, fn func()) *time.Timer {
	return time.AfterFunc(d, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.closing {
			fn()
		}
	})
}

// Serve accepts connections on l until Close is called or l fails, and then closes l. It may be
// called concurrently for several listeners.
func (s *Server) Serve(l net.Listener) error {
	defer l.Close()
	s.mu.Lock()
	closing := s.closing
	s.listeners[l] = struct{}{}
	s.mu.Unlock()
	for !closing {
		nc, err := l.Accept()
		if err == nil {
			s.accept(nc)
			continue
		}
		s.mu.Lock()
		closing = s.closing
		s.mu.Unlock()
		switch {
		case closing:
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept: %w", err)
		default: // usually the process is out of file descriptors
			s.logLimiter.Warn("", "failed to accept an MQTT connection", "err", err)
			time.Sleep(reconnectInterval)
		}
	}
	return ErrServerClosed
}

// accept serves nc, or closes it if there are far too many connections.
func (s *Server) accept(nc net.Conn) {
	authenticated := s.admission.Enter(s.ctx, nc)
	if authenticated == nil {
		return
	}
	c := newConn(s, nc)
	s.mu.Lock()
	// Each client may have a second connection that replaces a broken one. CONNECT applies the exact limits.
	full := len(s.conns) >= 2*s.opts.Connections
	if full {
		s.counters.Refused++
		s.refusedAt = time.Now()
		c.warn("MQTT connection refused: too many connections", "key", "limits.connections", "limit", s.opts.Connections)
		c.refuseLocked(clients.ReasonLimit, "", fmt.Sprintf("too many connections; close some or raise limits.connections, which is %d", s.opts.Connections))
	}
	admitted := !s.closing && !full
	if admitted {
		s.conns[c] = struct{}{}
		c.tap = s.opts.Tap.Open(tap.MQTT, nc.RemoteAddr().String(), nil)
		s.wg.Go(func() {
			c.serve(authenticated)
			authenticated()
			s.remove(c)
		})
	}
	s.mu.Unlock()
	if !admitted {
		authenticated()
		c.cancel(nil)
		_ = nc.Close()
	}
}

// checkConnectionLimitsLocked returns an error if c may not get a session. The connection of old, which
// may be nil, does not count: after a network outage, it stays open until c takes it over.
func (s *Server) checkConnectionLimitsLocked(c *conn, old *session) error {
	total, fromHost := s.connected, s.hosts[c.host]
	if old != nil && old.conn != nil {
		total--
		if old.conn.host == c.host {
			fromHost--
		}
	}
	key, limit := "limits.connections", s.opts.Connections
	if total < limit {
		key, limit = "limits.connections_per_address", s.opts.ConnectionsPerHost
		if fromHost < limit || c.host == listener.HostOf(c.nc.LocalAddr()) {
			return nil
		}
	}
	s.refusedAt = time.Now()
	return packet.Errorf(packet.QuotaExceeded, "too many connections; close some or raise %s, which is %d", key, limit)
}

// countConnectedLocked adds delta to the connections that have a session.
func (s *Server) countConnectedLocked(c *conn, delta int) {
	s.connected += delta
	if s.hosts[c.host] += delta; s.hosts[c.host] == 0 {
		delete(s.hosts, c.host)
	}
}

func (s *Server) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
}

// DeleteSession disconnects a client and deletes its session with its backlog. It publishes the
// client's will. It does not wait for the disk. If there is no such session, the error wraps
// [edge.ErrSubscriptionNotFound].
func (s *Server) DeleteSession(clientID string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sess := s.sessions.byClientID[clientID]
	switch {
	case s.closing:
		return edge.ErrClosing
	case sess == nil:
		return fmt.Errorf("%w: there is no MQTT session for client ID %q", edge.ErrSubscriptionNotFound, abbreviate(clientID))
	}
	sess.deleteLocked()
	return nil
}

func (sess *session) deleteLocked() {
	sess.countDropLocked(dropSessionEnded, sess.queue.backlog())
	if sess.conn != nil {
		sess.conn.closeLocked(packet.Errorf(packet.AdministrativeAction, "an administrator has deleted the session"))
	}
	sess.endLocked()
}

// DeleteSessions is like DeleteSession for all sessions that a selection matches. With dryRun it only counts
// them. It does not wait for the disk. The error is [edge.ErrClosing] or nil.
func (s *Server) DeleteSessions(selection api.Selection, dryRun bool) (result api.DeleteResult, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return result, edge.ErrClosing
	}
	for _, sess := range slices.Collect(maps.Values(s.sessions.byClientID)) {
		var offline time.Duration
		if sess.conn == nil {
			offline = sess.expiry - time.Until(sess.expiresAt)
		}
		if !selection.Matches(sess.clientID, sess.role, offline) {
			continue
		}
		result.Sessions++
		result.Backlog += sess.backlogLocked()
		if sess.conn != nil {
			result.Connected++
		}
		if !dryRun {
			sess.deleteLocked()
		}
	}
	return result, nil
}

// Close stops accepting connections and messages, acknowledges and routes the messages that it has
// admitted, disconnects the clients and saves all state. If ctx ends first, the next start replays the
// rest. Close returns after all goroutines have exited.
func (s *Server) Close(ctx context.Context) error {
	s.broker.BeginShutdown()
	s.mu.Lock()
	already, listeners := s.closing, s.listeners
	s.closing, s.listeners = true, map[net.Listener]struct{}{}
	s.mu.Unlock()
	if already {
		return nil
	}
	for l := range listeners {
		_ = l.Close() // Serve closes it too
	}
	s.commitLazyAppends()
	s.poll(ctx, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !slices.ContainsFunc(s.logs, func(l *messageLog) bool { return l.submitted > 0 || len(l.router.order) > 0 })
	})
	s.mu.Lock()
	for c := range s.conns {
		c.closeLocked(errShutdown)
	}
	s.mu.Unlock()
	s.wg.Wait()
	return s.stop(ctx)
}

// abort stops a server that has never had clients.
func (s *Server) abort(ctx context.Context) error {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	return s.stop(ctx)
}

// stop ends the background work, takes a last checkpoint and closes the logs and tables.
func (s *Server) stop(ctx context.Context) error {
	s.cancel()
	s.background.Wait()
	s.loader.runner.StopAndWait()
	if s.retained.table != nil {
		if err := s.checkpoint(ctx); err != nil {
			s.opts.Logger.Warn("failed to save the MQTT state; the next start will replay it", "err", err)
		}
	}
	var closing sync.WaitGroup
	s.mu.Lock()
	s.queues.closeLocked(&closing)
	for _, l := range s.logs {
		l.closeLocked()
	}
	for _, sess := range s.sessions.byClientID {
		sess.stopTimers()
		sess.memory.Release()
	}
	s.retained.releaseLocked()
	s.mu.Unlock()
	closing.Wait()
	s.batches.Close()
	var errs []error
	for _, table := range []*kvlog.Table{s.state, s.retained.table} {
		if table != nil {
			if err := table.Close(ctx); !errors.Is(err, edge.ErrStoreFull) && !errors.Is(err, edge.ErrStorage) { // the checkpoint has reported these
				errs = append(errs, err)
			}
		}
	}
	return errors.Join(errs...)
}
