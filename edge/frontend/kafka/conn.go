package kafka

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/memory"
)

// Estimated memory of a connection, in bytes.
const (
	// connectionBytes covers the stacks of its two goroutines, its read buffer and its queue, and a
	// small request with a small response.
	connectionBytes = 32<<10 + clients.EntryBytes
	tlsBytes        = 24 << 10 // record buffers, cipher state and larger stacks
)

const (
	// maxPipelined limits a connection's unanswered Produce requests. Reading pauses at the limit.
	maxPipelined = 256
	// drainTime is how long the requests that were read may still run after the client has stopped
	// sending or has violated the protocol.
	drainTime = 250 * time.Millisecond
	// maxClientText limits the client ID and the library's name, in bytes.
	maxClientText = 200
)

// Reasons for closing a connection that are not refusals.
var (
	errDisconnected = errors.New("disconnected by an administrator")
	errPanic        = errors.New("panic")
)

// conn is one client connection, served by two goroutines. The reader decodes requests and queues
// them. The responder takes them in order, runs their handlers and writes the responses.
//
// The reader starts a Produce request itself and continues with the next one, so that several share
// a sync. After any other request it only watches for the end of the connection until the response
// is written. Two handlers therefore never run at the same time, except for the wait functions of
// Produce.
type conn struct {
	srv           *Server
	nc            *listener.Conn
	log           *slog.Logger
	address, host string // of the client, with and without the port

	ctx    context.Context // canceled to close the connection immediately
	cancel context.CancelCauseFunc
	// requestCtx is that of handlers. It also ends when the server begins to close.
	requestCtx     context.Context
	cancelRequests context.CancelCauseFunc

	holder *memory.Client
	// receiving holds the request that is arriving. sending holds the response that the client does not
	// read, and answering the requests behind it, whose memory is pipelinedBytes.
	receiving, sending, answering *memory.Transfer
	pipelinedBytes                atomic.Int64

	in      *bufio.Reader
	queue   chan *exchange
	writing stallWatch
	login   loginState
	// firstFetched is the partition that the last Fetch read first. The responder owns it.
	firstFetched partitionID

	// started is set by the first request that is not part of the handshake. From then on, these
	// fields are constant.
	started                 bool
	role, clientID, library string
	listed                  *clients.Entry // nil before

	mu     sync.Mutex       // guards topics and changes of the read deadline
	topics []edge.TopicName // the most recently used ones
}

// exchange is a request on its way from the reader to the responder.
type exchange struct {
	header
	// run is set for an ordinary request, and wait for a pipelined one. wait may return no response.
	run  func(context.Context) reply
	wait func(context.Context) kmsg.Response

	// The request's memory, which is released once the response is written.
	lease  memory.Lease
	charge memory.Charge
	// pipelinedBytes estimates the publish memory that a pipelined request holds until then.
	pipelinedBytes int64

	done chan struct{} // closed after that; nil for a pipelined request
}

func (x *exchange) release() {
	x.lease.Release()
	x.charge.Release()
}

func newConn(s *Server, nc *listener.Conn) *conn {
	c := &conn{srv: s, nc: nc, address: nc.RemoteAddr().String(), host: nc.Host(), holder: nc.Client()}
	c.log = s.log.With("peer", c.address)
	c.ctx, c.cancel = context.WithCancelCause(nc.Context())
	c.requestCtx, c.cancelRequests = context.WithCancelCause(c.ctx)
	return c
}

// serve runs the connection until it ends, and returns after its goroutines have exited.
func (c *conn) serve() {
	context.AfterFunc(c.ctx, func() { _ = c.nc.Close() })
	defer context.AfterFunc(c.nc.Stopping(), func() { c.stopReading(listener.ErrServerClosed) })()
	c.receiving, c.answering = c.holder.NewTransfer(memory.PoolPublish), c.holder.NewTransfer(memory.PoolPublish)
	c.sending = c.holder.NewTransfer(memory.PoolRead)
	c.in = bufio.NewReaderSize(c.nc, smallRequest)
	c.queue = make(chan *exchange, maxPipelined)
	var responder sync.WaitGroup
	responder.Go(c.respondLoop)
	err := c.readLoop()
	close(c.queue)
	if c.requestCtx.Err() != nil {
		err = context.Cause(c.requestCtx)
	} else {
		defer time.AfterFunc(drainTime, func() { c.cancel(err) }).Stop()
	}
	responder.Wait()
	c.login.memory.Release()
	c.listed.Remove()
	c.cancel(err)
	_ = c.nc.Close()
	c.logClose(context.Cause(c.ctx))
}

// readLoop queues requests until the connection ends, and returns the reason.
func (c *conn) readLoop() (err error) {
	defer c.recoverPanic()
	for c.requestCtx.Err() == nil {
		x, err := c.readRequest()
		if err != nil {
			return err
		}
		c.queue <- x // the responder empties the queue even after a failure
		if x.done != nil {
			if _, err := c.in.Peek(1); err != nil {
				return err
			}
			<-x.done
		}
	}
	return nil
}

func (c *conn) respondLoop() {
	for x := range c.queue {
		c.respond(x)
		x.release()
		c.pipelinedBytes.Add(-x.pipelinedBytes)
		if x.done != nil {
			close(x.done)
		}
	}
}

// respond completes a request and writes its response.
func (c *conn) respond(x *exchange) {
	defer c.recoverPanic()
	var r reply
	switch run := x.run; {
	case x.wait != nil:
		r.response, x.wait = x.wait(c.ctx), nil
	case run != nil && c.ctx.Err() == nil:
		x.run = nil // the request need not stay in memory during the write
		r = run(c.handlerContext())
	}
	if err := cmp.Or(c.writeResponse(x, &r), c.login.failure); err != nil {
		c.cancel(err)
	}
}

// handlerContext returns the context of a handler, with which what it creates belongs to the client.
func (c *conn) handlerContext() context.Context {
	return memory.WithOwner(catalog.WithRole(c.requestCtx, c.role), c.holder.Owner())
}

// recoverPanic must be deferred by both goroutines. It logs a panic and closes only this connection.
func (c *conn) recoverPanic() {
	if p := recover(); p != nil {
		c.log.Error("panic in the Kafka front end; connection closed", "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
		c.cancel(errPanic)
	}
}

// stopReading interrupts the reader and a blocked handler. The queued requests are still answered.
func (c *conn) stopReading(cause error) {
	c.cancelRequests(cause)
	c.setReadDeadline(time.Time{})
}

// setReadDeadline sets the read deadline, which is in the past after stopReading.
func (c *conn) setReadDeadline(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requestCtx.Err() != nil {
		t = time.Unix(1, 0)
	}
	_ = c.nc.SetReadDeadline(t) // fails only on a closed connection, like the next read
}

// noteTopic records for the list of clients that the client uses a topic.
func (c *conn) noteTopic(name edge.TopicName) {
	name, _ = name.Partition()
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(c.topics, name) {
		return
	}
	if len(c.topics) > clients.MaxTopics { // one more than the list shows, so that it reports an omission
		c.topics = slices.Delete(c.topics, 0, 1)
	}
	c.topics = append(c.topics, name)
}

// Topics implements clients.Conn.
func (c *conn) Topics(visit func(name string)) {
	c.mu.Lock()
	topics := slices.Clone(c.topics)
	c.mu.Unlock()
	for _, name := range topics {
		visit(name.String())
	}
}

// Consumers implements clients.Conn. There are none: Kafka clients read by offset, and the server
// expects no acknowledgements.
func (c *conn) Consumers(func(clients.Consumer)) {}

// Disconnect implements clients.Conn.
func (c *conn) Disconnect() { c.cancel(errDisconnected) }

func (c *conn) peer() clients.Peer {
	return clients.Peer{Address: c.address, Name: c.clientID, Library: c.library, Role: c.role, TLS: c.nc.TLS() != nil}
}

// refuse counts, logs and records that operation has failed with an error of the core, and returns
// the error's code. operation is part of the log message, so it must not be client input. topic may
// be empty. It is safe for concurrent use.
func (c *conn) refuse(operation, topic string, err error) errorCode {
	code := codeOf(err)
	if code == errNotLeaderOrFollower { // the topic or the connection is closing, and the client retries
		c.log.Debug("Kafka "+operation+" interrupted", "topic", topic, "err", err)
		return code
	}
	c.report(clients.ReasonFor(err), operation+" refused", topic, c.explain(err))
	return code
}

// explain describes an error of the core to the client and to an operator.
func (c *conn) explain(err error) string {
	if errors.Is(err, edge.ErrUnauthorized) && !errors.As(err, new(*edge.HintError)) {
		return fmt.Sprintf("role %q lacks the permission; see wayside permissions list", c.role)
	}
	return clients.Clean(err.Error(), 2*maxClientText)
}

// report counts and records a refusal, and logs it with rate limiting. event must not be client input.
func (c *conn) report(reason clients.Reason, event, topic, detail string) {
	c.srv.stats.refused.Add(1)
	topic = clients.Clean(topic, maxTopicName)
	if c.listed != nil {
		c.listed.Refuse(reason, topic, event+": "+detail)
	} else {
		c.srv.opts.Clients.Refuse(c.peer(), reason, topic, event+": "+detail)
	}
	args := []any{"peer", c.address}
	for _, attr := range [][2]string{{"client", c.clientID}, {"role", c.role}, {"topic", topic}, {"err", detail}} {
		if attr[1] != "" {
			args = append(args, attr[0], attr[1])
		}
	}
	c.srv.logLimiter.WarnObject(c.host, "Kafka "+event, string(reason)+"\x00"+c.role+"\x00"+topic, args...)
}

// logClose logs and records why the connection has ended.
func (c *conn) logClose(err error) {
	closed, ok := errors.AsType[*closeError](err)
	if !ok {
		c.log.Debug("Kafka connection closed", "err", err)
		return
	}
	if closed.reason == clients.ReasonProtocol {
		c.srv.stats.malformed.Add(1)
	}
	c.report(closed.reason, "connection closed", "", closed.detail)
}
