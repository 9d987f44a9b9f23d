package websocket

import (
	"math"
	"net/http"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/async"
	"wayside/edge/conn/clients"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/wire/pulsarpb"
)

const (
	// maxSends and maxSendBytes limit a producer's unanswered messages. Reading pauses at either.
	maxSends     = 1000
	maxSendBytes = 256 << 10
	// sendOverhead is the memory of an unanswered message without its entry and context, in bytes.
	sendOverhead = 768
	// propertyBytes is the memory of a decoded property without its key and value.
	propertyBytes = 128
	// retryInterval is the time between checks of a full store or a rate limit.
	retryInterval = 250 * time.Millisecond
)

// producer serves /ws/v2/producer. It answers messages in the order in which they arrived.
type producer struct {
	conn      *conn
	publisher publisher
	admit     chan struct{} // the event loop receives when the reader may read a message
	incoming  chan *send

	sends []*send // unanswered, oldest first
	bytes int64   // their memory
}

// send is a message from its arrival to its answer. The entry is kept, so that it can be published
// again if the broker closes the producer.
type send struct {
	meta    *pulsarpb.MessageMetadata // nil if the message is invalid, and once it is encoded
	payload []byte
	ack     producerAck // has a result once the message has failed permanently

	target   *target
	message  edge.Message
	core     *topic.Producer // the producer of the last attempt
	attempts int
	done     chan struct{} // closed when receipt and err are set
	receipt  edge.Receipt
	err      error

	lease memory.Lease
	refs  atomic.Int32 // the connection, and the store while it has the message
}

func (s *send) unref() {
	if s.refs.Add(-1) == 0 {
		s.lease.Release()
	}
}

func (s *send) publish() {
	s.core = s.target.core
	s.done = make(chan struct{})
	s.attempts++
	s.refs.Add(1)
	s.core.Publish(s.message, func(receipt edge.Receipt, err error) {
		s.receipt = receipt
		s.err = err
		s.unref()
		close(s.done)
	})
}

// interrupted reports whether the broker closed the producer instead of deciding on the message.
// All later messages of that producer are then interrupted too. s must be done.
func (s *send) interrupted() bool {
	return s.ack.Result == "" && edge.IsAny(s.err, edge.ErrClosed, edge.ErrStorage, edge.ErrLogFailed)
}

func openProducer(c *conn, r *http.Request) (endpoint, error) {
	q := newParams(r)
	p := &producer{conn: c, admit: make(chan struct{}), incoming: make(chan *send), publisher: publisher{
		conn: c, topic: c.topic, name: q.name("producerName"),
		murmur:     q.choice("hashingScheme", "JavaStringHash", "Murmur3_32Hash") == 1,
		roundRobin: q.choice("messageRoutingMode", "SinglePartition", "RoundRobinPartition", "CustomPartition") == 1,
	}}
	c.out.transfer = c.holder.NewTransfer(memory.PoolPublish)
	c.out.held = func() int64 { return p.bytes }
	if q.Has("initialSequenceId") {
		p.publisher.initialSequence = new(q.number("initialSequenceId", 0, -1, math.MaxInt64/2))
	}

	// These tune the client inside Pulsar's proxy, and have no effect here.
	q.choice("compressionType", "NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY")
	q.count("sendTimeoutMillis", 0)
	q.unsupported(q.Has("encryptionKeys"), "end-to-end encryption")
	if q.err != nil {
		return nil, q.err
	}

	if err := p.publisher.open(); err != nil {
		p.publisher.close()
		return nil, err
	}

	return p, nil
}

func (p *producer) readMessage() error {
	c := p.conn
	err := c.in.next(maxText)
	if err == nil {
		err = handOver(c, p.admit, struct{}{})
	}

	if err != nil {
		return err
	}

	text, lease, err := c.in.receive()
	s := &send{lease: lease}
	s.refs.Store(1)
	if err == nil {
		s.meta, s.payload, s.ack = parseProducerMessage(text, c.srv.broker.Options().Clock())
		err = handOver(c, p.incoming, s)
	}

	if err != nil {
		s.unref()
	}

	return err
}

// decodingBytes returns the memory for turning n bytes of JSON into an entry: the decoded strings,
// the payload, the entry, and the structures of the properties.
func decodingBytes(n int) int { return sendOverhead + n*5/2 + min(16*n, propertyBytes*maxProperties) }

func (p *producer) run() error {
	for {
		var admit, answerable <-chan struct{}
		var recheck <-chan time.Time
		switch {
		case len(p.sends) >= maxSends || p.bytes >= maxSendBytes:
		case p.publisher.mayRead():
			admit = p.admit
		default:
			recheck = time.After(retryInterval)
		}

		if len(p.sends) > 0 {
			answerable = p.sends[0].done
		}

		var err error
		select {
		case <-admit:
		case <-recheck:
		case s := <-p.incoming:
			p.start(s)
		case <-answerable:
			if p.sends[0].interrupted() {
				err = p.resend()
			} else {
				err = p.answerAll()
			}
		case <-p.conn.ctx.Done():
			err = p.conn.ctx.Err()
		}

		if err != nil {
			return err
		}
	}
}

// start publishes s, or queues its failure.
func (p *producer) start(s *send) {
	p.conn.listed.CountIn(1)
	if s.meta != nil {
		var err error
		if s.target, s.message, err = p.publisher.prepare(s.meta, s.payload); err != nil {
			s.ack.fail(resultFailed, rest.Reason(err))
		}
	}

	s.meta = nil
	s.payload = nil
	size := sendOverhead + len(s.message.Data)
	if s.ack.Context != nil {
		size += len(*s.ack.Context)
	}

	s.lease.ShrinkTo(int64(size))
	p.sends = append(p.sends, s)
	p.bytes = p.bytes + int64(size)
	if s.target == nil {
		s.done = make(chan struct{})
		close(s.done)
		return
	}

	s.publish()
}

// answerAll answers the oldest send, which must be done and not interrupted, and all such sends that follow it. Their
// answers share the writes to the socket.
func (p *producer) answerAll() (err error) {
	defer p.conn.writes.more.Store(false)

	for more := true; more && err == nil; {
		more = len(p.sends) > 1 && async.IsClosed(p.sends[1].done) && !p.sends[1].interrupted()
		p.conn.writes.more.Store(more)
		err = p.answer()
	}

	return err
}

// answer removes the oldest send, which must be done, and sends its result. An interrupted message
// may or may not be stored, so it gets no answer.
func (p *producer) answer() error {
	s := p.sends[0]
	p.sends[0] = nil
	p.sends = p.sends[1:]
	p.bytes -= s.lease.Bytes()
	s.unref()

	switch {
	case s.interrupted():
		return nil
	case s.ack.Result != "":
	case s.err != nil:
		s.ack.fail(resultFailed, sendErrorText(s.err))
	case s.receipt.Duplicate && p.publisher.initialSequence == nil:
		// The broker chose the sequence ID, so this is a new message. Another client has used the name
		// while this producer was detached, or before deduplication was enabled.
		s.ack.fail(resultFailed,
			"The message was not stored, because another connection has used its producer name: connect again")
	default:
		_, partition := s.target.topic.Partition()
		id := messageID{position: s.receipt.Position, partition: int32(partition), index: -1}
		if s.receipt.Duplicate {
			id.position = edge.Earliest
		}

		s.ack.Result = resultOK
		s.ack.MessageID = id
	}

	if s.ack.Result != resultOK {
		p.conn.warn("WebSocket message refused",
			"topic", p.conn.topic.String(), "peer", p.conn.address, "err", s.ack.ErrorMsg)
		p.conn.listed.Refuse(clients.ReasonFor(s.err), p.conn.topic.String(), "message refused: "+s.ack.ErrorMsg)
	}

	writeAck(&p.conn.out, &s.ack)

	return p.conn.out.end()
}

// sendErrorText describes why the core refused a message. The details of a violated policy are
// written for clients.
func sendErrorText(err error) string {
	if edge.IsAny(err, edge.ErrNotAllowed, edge.ErrBadMessage) {
		return err.Error()
	}

	return rest.Reason(err)
}

// resend publishes the interrupted messages again, in order, through new producers.
func (p *producer) resend() error {
	for _, s := range p.sends {
		select {
		case <-s.done:
		case <-p.conn.ctx.Done():
			return p.conn.ctx.Err()
		}
	}

	p.conn.out.transfer.Hold(p.bytes) // the connection is evicted if others need that memory meanwhile
	defer p.conn.out.transfer.Hold(0)

	if p.sends[0].attempts > 1 {
		if err := p.hold(); err != nil {
			return err
		}
	}

	for _, s := range p.sends {
		if !s.interrupted() {
			continue
		}

		var err error
		if s.core == s.target.core {
			err = p.reattach(s.target)
		}

		switch {
		case err == nil:
			s.publish()
		case edge.IsAny(err, edge.ErrQuotaFail, edge.ErrTerminated):
			s.ack.fail(resultFailed, rest.Reason(err))
		default:
			return err
		}
	}

	return nil
}

// reattach replaces the producer of t. It waits while a quota holds producers back.
func (p *producer) reattach(t *target) error {
	for {
		err := p.publisher.attach(t)
		if !edge.IsAny(err, edge.ErrQuotaHold, edge.ErrStoreFull) {
			return err
		}

		if err := p.hold(); err != nil {
			return err
		}
	}
}

// hold waits for retryInterval.
func (p *producer) hold() error {
	if !async.Sleep(p.conn.ctx, retryInterval) {
		return p.conn.ctx.Err()
	}

	return nil
}

// close answers the messages that are being stored, for as long as the socket stays open.
func (p *producer) close() {
	p.publisher.close()

	for len(p.sends) > 0 && p.conn.socket.Err() == nil {
		select {
		case <-p.sends[0].done:
			_ = p.answer() // the connection is closing anyway
		case <-p.conn.socket.Done():
		}
	}

	for _, s := range p.sends {
		s.unref()
	}
}
