package pulsar

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
)

// Stages of a session.
const (
	stageStart   int32 = iota
	stageServing       // authenticated
)

// session is one client connection. The reader goroutine decodes frames and runs their handlers,
// which start a request goroutine for anything that can block. The writer goroutine drains the
// outbox.
type session struct {
	srv     *Server
	conn    net.Conn
	tls     *tls.Conn // nil on a plain connection
	address string
	ctx     context.Context // canceled when the connection ends
	cancel  context.CancelCauseFunc
	src     source
	slots   *slots
	out     *outbox
	stage   atomic.Int32
	known   func()        // releases the pre-authentication slot
	held    atomic.Bool   // reading is paused by the broker
	removed chan struct{} // closed once the producers and consumers are removed from the core

	requests sync.WaitGroup
	open     chan struct{} // limits concurrent requests

	// Set by CONNECT and constant afterwards.
	client   string
	protocol int32
	java     bool
	login    login
	memory   memory.Charge // for the connection itself

	// Used only by the reader goroutine.
	in        *wire.Reader
	producers table[*producer]
	consumers table[*consumer]
	watches   map[uint64]*watch // by watcher ID; nil until first used
	resets    []reset           // seeks and unsubscribes in progress
	loan      memory.Lease      // memory for the current frame
	scratch   [512]byte         // holds the current command if it is small
	send      wire.Send
	arrived   arrival
	again     wire.Redeliver
	positions []edge.Position
}

func newSession(srv *Server, conn net.Conn) *session {
	s := &session{
		srv: srv, conn: conn, address: conn.RemoteAddr().String(), known: func() {},
		src: source{
			conn: conn, pause: srv.opts.FrameTimeout, hurry: srv.opts.Hurry,
			crowded: func() bool { return srv.broker.Memory().Contended(memory.PoolPublish) },
		},
		slots:     newSlots(srv.opts.Replies, &srv.connections),
		removed:   make(chan struct{}),
		open:      make(chan struct{}, max(srv.opts.Requests, 1)),
		producers: table[*producer]{limit: srv.opts.Producers},
		consumers: table[*consumer]{limit: srv.opts.Consumers},
	}
	s.tls, _ = conn.(*tls.Conn)
	s.ctx, s.cancel = context.WithCancelCause(srv.run)
	s.out = newOutbox(srv, conn, s.slots)
	s.in = wire.NewReader(&s.src, preLogin)
	s.in.SetBuffers(srv.readers)
	return s
}

// serve runs the session until the connection ends. It returns after the session's goroutines have
// exited and its producers and consumers are removed from the core.
func (s *session) serve() {
	stop := context.AfterFunc(s.ctx, func() {
		s.conn.Close()
		s.out.poke()
	})
	defer stop()
	var writing sync.WaitGroup
	writing.Go(s.write)
	s.src.until(time.Now().Add(s.srv.opts.HandshakeTimeout))
	err := s.read()
	if errors.Is(err, errStopped) || errors.Is(err, errRefused) {
		s.windUp()
	}
	s.cancel(err)
	s.in.Release()
	s.loan.Release()
	s.leave()
	s.out.end()
	close(s.removed)
	s.requests.Wait()
	writing.Wait()
	s.memory.Release()
	s.explain(context.Cause(s.ctx))
}

// errRefused ends a session after ERROR has been queued in response to CONNECT or AUTH_RESPONSE.
var errRefused = errors.New("refused")

// drain waits until all outstanding responses are written. It closes the consumers first, so that
// nothing more is delivered.
func (s *session) windUp() {
	for _, c := range s.consumers.all() {
		c.leave()
	}
	if err := s.slots.drain(s.ctx); err != nil {
		return
	}
	s.out.finish()
	<-s.ctx.Done() // canceled by the writer
}

// closeAll removes all producers and consumers from the core and cancels those being created.
func (s *session) leave() {
	for _, c := range s.consumers.all() {
		c.leave()
		c.hush(s.out)
	}
	for _, p := range s.producers.all() {
		p.leave()
		p.hush(s.out)
	}
	s.consumers.clear()
	s.producers.clear()
}

// fail ends the session. Only the first reason is kept.
func (s *session) fail(err error) { s.cancel(err) }

// logClose logs why the session ended.
func (s *session) explain(err error) {
	var bad breach
	var foreign *wire.ForeignError
	switch {
	case errors.As(err, &foreign):
		s.complain("connection closed: "+foreign.Error(), nil)
	case errors.As(err, &bad):
		s.complain("connection closed: "+string(bad), nil)
	case errors.Is(err, wire.ErrMalformed), errors.Is(err, wire.ErrTooLarge):
		s.complain("connection closed: malformed data", err)
	case errors.Is(err, errLate):
		s.complain("connection closed: "+errLate.Error(), nil)
	case errors.Is(err, errStuck), errors.Is(err, errMute), errors.Is(err, errHoarding), errors.Is(err, errExpired):
		s.complain("connection closed: "+err.Error(), nil)
	case errors.Is(err, errRefused), errors.Is(err, errPanic): // already logged
	case errors.Is(err, io.EOF):
		s.debug("client disconnected", operation{})
	default:
		s.debug("connection closed", operation{}, "err", err)
	}
}

func (s *session) complain(what string, err error) {
	args := s.logAttrs(operation{})
	if err != nil {
		args = append(args, "err", err)
	}
	s.srv.complaints.About(host(s.conn), what, args...)
}

// goRequest runs work on a new goroutine, which takes over the current frame's lease. Reading
// pauses while too many requests are running.
func (s *session) request(work func(ctx context.Context)) error {
	return s.requestFor(s.ctx, work)
}

func (s *session) requestFor(ctx context.Context, work func(ctx context.Context)) error {
	ctx = broker.WithRole(ctx, s.login.role)
	if err := s.acquire(s.open); err != nil {
		return err
	}
	if err := s.acquire(s.srv.requests); err != nil {
		<-s.open
		return err
	}
	loan := s.loan
	s.loan = memory.Lease{}
	s.requests.Go(func() {
		defer func() {
			loan.Release()
			<-s.srv.requests
			<-s.open
		}()
		defer s.guard()
		work(ctx)
	})
	return nil
}

// acquire acquires a semaphore. Reading pauses until that succeeds.
func (s *session) acquire(slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	default:
		return s.wait(func() error { return turn(slots).take(s.ctx) })
	}
}

// pause calls wait and marks reading as paused meanwhile, which suspends keepalive checks.
func (s *session) wait(something func() error) error {
	s.arrived = arrival{} // frames handled after a pause get a new receive time
	s.held.Store(true)
	defer s.held.Store(false)
	return something()
}

// errPanic ends a session after a recovered panic.
var errPanic = errors.New("panic")

// recoverPanic must be deferred by each of the session's goroutines. It logs a panic and closes
// only this connection.
func (s *session) guard() {
	if p := recover(); p != nil {
		s.srv.opts.Logger.Error("panic in the Pulsar front end; connection closed", "peer", s.address, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
		s.fail(errPanic)
	}
}
