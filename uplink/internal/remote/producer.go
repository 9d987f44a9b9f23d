package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"wayside/edge"
	"wayside/uplink/internal/datacap"
)

// Producer wraps one producer of the official client, from its creation to its first failure. It
// never reconnects: when the connection ends, the send in flight is in doubt. This keeps the
// client from resending by itself, which it does up to 1,700 times a second when the cloud refuses
// a send. Its methods must not be called concurrently.
type Producer struct {
	LastSequenceID int64 // the highest sequence ID that the cloud has reported for the name, or -1
	OpenedAt       time.Time

	client   *client
	inner    pulsar.Producer
	id       uint64 // the client's producer ID
	hook     frameHook
	socket   *net.TCPConn              // the connection to the cloud or the proxy, which producers share
	sending  atomic.Pointer[sendWatch] // nil between sends
	onLost   func()
	reserved int64 // the bytes that the producer has reserved in the meter

	lost   atomic.Bool     // the connection has ended
	ctx    context.Context // canceled, with the cause, when the producer has failed or is closed
	cancel context.CancelCauseFunc
	closed chan struct{} // closed when the inner Close has returned
}

// The errors of a producer, besides a *SendError, a *TooSlowError and those of the official client.
var (
	ErrDisconnected = errors.New("the connection was closed")
	ErrNoReceipt    = errors.New("no receipt")
	ErrPartitioned  = errors.New("the cloud topic has partitions")
	// ErrTooMuchInFlight means that the connection was reset, so that the caller can send smaller batches, or that a
	// request has timed out behind a slow send. It does not mean that the link is down.
	ErrTooMuchInFlight = fmt.Errorf("%w: the link has not carried the messages in time", ErrNoReceipt)
)

// never is a delay that disables one of the client's timers.
const never = 1000 * time.Hour

// ProducerOptions describe a producer.
type ProducerOptions struct {
	Topic, Name string
	Schema      Schema // the schema to connect with if the topic requires one, or nil
	// OnLost, if not nil, is called when the connection ends. It must not block.
	OnLost func()
}

// OpenProducer creates a producer on a partition, or on a topic without partitions. It blocks until the cloud answers
// or ctx ends.
func (p *Pool) OpenProducer(ctx context.Context, opts ProducerOptions) (*Producer, error) {
	request := func(c *client) (*Producer, error) { return c.openProducer(opts) }
	return detach(ctx, p, request, func(pr *Producer) { pr.Close() })
}

// errSilent is the error of a request that the official client has not ended in time.
var errSilent = errors.New("request timed out")

// detach runs a request, which cannot be canceled, and returns its result or the error of ctx. It passes a late success
// to discard. The request must release the client.
func detach[T any](ctx context.Context, p *Pool, request func(*client) (T, error), discard func(T)) (T, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// The channel has no buffer, so a success is either received or discarded.
	var result, zero T
	done := make(chan error)
	p.wg.Go(func() {
		c, err := p.acquire(ctx)
		if err == nil {
			stop := c.abandonIfSilent(cancel)
			result, err = request(c)
			stop()
		}

		select {
		case done <- err:
		case <-ctx.Done():
			if err == nil {
				discard(result)
			}
		}
	})

	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return zero, context.Cause(ctx)
	}
}

// abandonIfSilent retires the client and cancels a request that begins now, if that outlasts its timeout on a silent
// link. The client does not apply the timeout to a handshake. A request gets longer while other topics get receipts,
// but its own cloud broker may still be silent.
func (c *client) abandonIfSilent(cancel context.CancelCauseFunc) (stop func()) {
	began := time.Now()
	margin := c.pool.cfg.OperationTimeout
	abandon := func() {
		c.pool.doubt.raise()
		c.retire()
		cancel(c.finishRequest(began, errSilent))
	}

	early := time.AfterFunc(c.timeout+margin/2, func() {
		if c.pool.Breaker.SilentSince(began) {
			abandon()
		}
	})
	late := time.AfterFunc(c.timeout+2*margin, abandon)

	return func() {
		early.Stop()
		late.Stop()
	}
}

// createProducer is like CreateProducer. The client takes a connection that is still in its handshake for an unused
// one, and may close it, so createProducer tries once more after that.
func (c *client) createProducer(opts pulsar.ProducerOptions) (pulsar.Producer, error) {
	closedBefore := c.unusedClosed.Load()
	producer, err := c.CreateProducer(opts)
	if err != nil && c.unusedClosed.Load() != closedBefore && !c.isRetired() {
		return c.CreateProducer(opts)
	}

	return producer, err
}

func (c *client) openProducer(opts ProducerOptions) (_ *Producer, err error) {
	pr := &Producer{client: c, onLost: opts.OnLost, OpenedAt: time.Now(), closed: make(chan struct{})}
	pr.ctx, pr.cancel = context.WithCancelCause(context.Background())
	pr.reserve(datacap.ProducerCost)

	// Nothing is encrypted: the hook for encryption is how Send passes its own frame to the client.
	restore := c.lookupErrors.watch(opts.Topic)
	pr.inner, err = c.createProducer(pulsar.ProducerOptions{
		Topic:                           opts.Topic,
		Name:                            opts.Name,
		Schema:                          opts.Schema,
		SendTimeout:                     -1,
		MaxPendingMessages:              1,
		Encryption:                      &pulsar.ProducerEncryptionInfo{MessageCrypto: &pr.hook},
		BatchingMaxPublishDelay:         never,
		PartitionsAutoDiscoveryInterval: never,
		BackOffPolicyFunc:               pr.reconnecting,
	})
	if err = c.finishRequest(pr.OpenedAt, restore(err)); err != nil {
		pr.cancel(err)
		close(pr.closed)
		pr.reserve(0)
		c.release()

		return nil, err
	}

	pr.reserve(datacap.FrameCost) // closing the producer takes one more frame
	if err := pr.usePrivateFields(); err != nil {
		pr.Close()
		return nil, err
	}

	_ = pr.socket.SetKeepAlive(false) // as in dialTCP; the client reports a socket that is closed
	c.sendErrors.add(pr)

	return pr, nil
}

// usePrivateFields attaches the frameHook, and reads what the client does not export: the producer's ID, and the
// last_sequence_id of PRODUCER_SUCCESS. It frees the goroutine that discovers partitions, and the batch buffer.
func (pr *Producer) usePrivateFields() error {
	all := privateField[atomic.Value](pr.inner, "producers")
	if all == nil {
		return errClientVersion
	}

	partitions, _ := all.Load().([]pulsar.Producer)
	if len(partitions) != 1 || partitions[0].Topic() == pr.inner.Topic()+"-partition-0" {
		return ErrPartitioned
	}

	id := privateField[uint64](partitions[0], "producerID")
	next := privateField[*uint64](partitions[0], "sequenceIDGenerator")
	if id == nil || next == nil || *next == nil {
		return errClientVersion
	}

	conn := clientConn(partitions[0])
	if conn == nil {
		return errClientVersion
	}

	if pr.socket = pr.client.relay.socketFor(conn); pr.socket == nil {
		return ErrDisconnected
	}

	pr.client.watchSocket(conn.LocalAddr(), pr.socket)

	pr.id = *id
	pr.LastSequenceID = max(int64(**next)-1, -1)

	if stop := privateField[func()](pr.inner, "stopDiscovery"); stop != nil {
		(*stop)()
		*stop = func() {}
	}

	if buffer := privateField[[]byte](partitions[0], "batchBuilder", "buffer", "data"); buffer != nil {
		*buffer = nil
	}

	return pr.hook.attach(partitions[0])
}

// reserve replaces the traffic that the meter expects from the producer by cost bytes.
func (pr *Producer) reserve(cost int64) {
	if meter := pr.client.pool.meter; cost > pr.reserved {
		meter.Reserve(cost - pr.reserved)
	} else {
		meter.Release(pr.reserved - cost)
	}

	pr.reserved = cost
}

// Expect makes the meter count the cost of the next send, in bytes, until it has measured it.
func (pr *Producer) Expect(cost int64) { pr.reserve(datacap.FrameCost + cost) }

// reconnecting is called by the client at the start of each reconnect, before it resends anything.
// It reports the disconnect and blocks until the producer is closed, after which the client gives
// up.
func (pr *Producer) reconnecting() backoff.Policy {
	pr.lost.Store(true)
	if pr.client.resetCause.Load() == nil {
		pr.client.pool.doubt.raise()
	}

	pr.cancel(ErrDisconnected)
	if pr.onLost != nil {
		pr.onLost()
	}

	<-pr.closed

	return &backoff.DefaultBackoff{}
}

// Receipt is the cloud's answer to a send.
type Receipt struct {
	Entry     edge.Position
	Duplicate bool // the cloud has dropped the send, because it has stored that sequence ID or a higher one
}

// Send sends a frame, and waits for its receipt, a failure, or the end of ctx. After an error the caller must close the
// producer. The send is then in doubt, unless the error is a refusal. Send removes the payload from f, so that only the
// client's copy stays in memory during a slow send.
func (pr *Producer) Send(ctx context.Context, f *Frame) (Receipt, error) {
	began := time.Now()
	defer context.AfterFunc(ctx, func() { pr.cancel(ctx.Err()) })()

	w := &sendWatch{
		pr:         pr,
		began:      began,
		progressAt: began,
		size:       int64(len(f.Payload)) + datacap.FrameCost,
		lone:       f.Header.GetNumMessagesInBatch() <= 1,
	}
	stopWatch := w.start()

	// The hook gets a copy of f, because the client may still read it after a failed Send has returned.
	pr.hook.next.Store(new(*f))
	f.Payload = nil
	defer pr.hook.next.Store(nil)

	// The hook replaces this empty message with the frame.
	id, err := pr.inner.Send(pr.ctx, &pulsar.ProducerMessage{
		Payload:    []byte{},
		SequenceID: new(int64(f.Header.GetSequenceId())),
		Schema:     f.Schema,
	})
	stopWatch()
	if err != nil {
		if pr.ctx.Err() != nil {
			err = context.Cause(pr.ctx)
		}

		if errors.Is(err, ErrDisconnected) {
			err = w.onDisconnect()
		} else if ctx.Err() != nil {
			err = w.onCancel(err)
		}

		return Receipt{}, err
	}

	pr.reserve(datacap.FrameCost)
	pr.client.pool.Breaker.OnReceipt(time.Now())
	entry := edge.Position{Ledger: id.LedgerID(), Entry: id.EntryID()}

	return Receipt{Entry: entry, Duplicate: entry == noEntry}, nil
}

// Context returns a context that ends when the producer fails or is closed. Its cause is the failure.
func (pr *Producer) Context() context.Context { return pr.ctx }

// HasFormerCredentials reports whether the producer's connection is older than the last Pool.RenewCredentials.
func (pr *Producer) HasFormerCredentials() bool { return pr.client.hasFormerCredentials() }

// ClosingProducer tracks a producer that is being closed, without retaining its memory.
type ClosingProducer struct {
	client *client
	closed <-chan struct{}
}

// closeGrace delays closing a producer whose connection has ended, while the client may still be
// reading receipts. A receipt for a message that Close fails at the same moment crashes the process
// or confirms another message. (In v0.19.0 to v0.21.0, ReceivedSendReceipt races with
// failPendingMessages over pooled requests.)
const closeGrace = 250 * time.Millisecond

// Close closes the producer in the background, because that can block on a dead peer. It returns nil if the
// connection has already ended.
func (pr *Producer) Close() *ClosingProducer {
	pr.cancel(nil)
	pr.client.sendErrors.remove(pr)

	lost := pr.lost.Load()
	pr.client.pool.wg.Go(func() {
		if lost {
			<-time.After(closeGrace)
		}

		pr.inner.Close()
		pr.reserve(0)
		close(pr.closed)
		pr.client.release()
	})
	if lost {
		return nil
	}

	return &ClosingProducer{pr.client, pr.closed}
}

// AwaitClose waits up to the timeout of a request for the producer to close, because the cloud allows only one
// producer per name. It returns immediately for a nil receiver or a retired client, whose connection may be dead. A
// client with former credentials is retired too, but its connection works.
func (p *ClosingProducer) AwaitClose(ctx context.Context) {
	if p == nil || (p.client.isRetired() && !p.client.hasFormerCredentials()) {
		return
	}

	select {
	case <-p.closed:
	case <-time.After(p.client.timeout):
	case <-ctx.Done():
	}
}
