package websocket

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/coder/websocket"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	// holdInterval is how long a consumer may take for one entry while others need its memory.
	holdInterval = 500 * time.Millisecond
	// partitionInterval is how often a consumer looks for new partitions.
	partitionInterval = 30 * time.Second
	// maxBurst is the most messages that are sent before the event loop looks for commands again.
	maxBurst = 32
)

// consumer serves /ws/v2/consumer and /ws/v2/reader. A reader is a consumer on a non-durable
// subscription of its own, whose entries are acknowledged as they are sent.
type consumer struct {
	conn            *conn
	opts            edge.SubscribeOptions
	partitioned     bool
	window          int  // the most messages without a response, unless pull is set
	pull            bool // the client asks for messages with permits
	ackTimeout      time.Duration
	nackDelay       time.Duration
	maxRedeliveries int // 0 without a dead letter policy

	commands    chan command
	inbox       inbox
	sources     []*source // indexed by partition
	current     *openEntry
	deadLetters publisher // opened on first use

	unacked    unacked             // unused if onlyCounts
	permits    int                 // used only in pull mode
	unanswered int                 // if onlyCounts: messages without a response
	last       map[int32]messageID // readers only: by partition, the message that was sent last or after which to start
}

// openEntry is the oldest entry of the inbox while its messages are sent.
type openEntry struct {
	delivery
	messages wire.Iterator // positioned at the next message to send
	lease    memory.Lease  // the delivery's, extended by the decompressed payload
}

func (e *openEntry) id() messageID {
	id := messageID{position: e.Entry.Position, partition: e.source.partition, index: -1}
	if e.Entry.Meta.Batch {
		id.index = int32(e.messages.Message.Index)
		id.size = e.Entry.Meta.Messages
	}

	return id
}

func (co *consumer) isReader() bool { return co.conn.kind == kindReader }

// onlyCounts reports whether acknowledgements merely make room for more messages. Nothing is
// redelivered to a reader, or from a non-persistent topic, where all messages have the same ID.
func (co *consumer) onlyCounts() bool { return co.isReader() || !co.conn.topic.IsPersistent() }

func (co *consumer) readMessage() error {
	if err := co.conn.in.next(smallText); err != nil {
		return err
	}

	text, err := co.conn.in.readSmall()
	if err != nil {
		return err
	}

	var cmd command
	if err := unmarshal(text, &cmd); err != nil {
		return closef(websocket.StatusInvalidFramePayloadData, "%s", rest.Reason(rest.InvalidBody(err)))
	}

	return handOver(co.conn, co.commands, cmd)
}

// heldBytes returns the read memory of the entries that are not sent completely.
func (co *consumer) heldBytes() int64 {
	n := co.inbox.queue.Leased()
	if e := co.current; e != nil {
		n += e.lease.Bytes() - e.Lease.Bytes()
	}

	return n
}

func (co *consumer) run() error {
	co.conn.out.transfer = co.conn.holder.NewTransfer(memory.PoolRead)
	co.conn.out.held = co.heldBytes
	var newPartitions, holding <-chan time.Time
	var held *openEntry // was current when holding was set
	if co.partitioned {
		ticker := time.NewTicker(partitionInterval)
		defer ticker.Stop()

		newPartitions = ticker.C
	}

	proceed := make(chan struct{})
	close(proceed)

	for {
		if err := co.resubscribe(); err != nil {
			return err
		}

		if err := co.advance(anyEntry); err != nil {
			return err
		}

		credit := co.credit()
		co.inbox.setCredit(credit, co.sources)
		var sendable <-chan struct{}
		if co.current != nil && credit > 0 {
			sendable = proceed
		}

		if co.current != nil && holding == nil {
			held = co.current
			holding = time.After(holdInterval)
		}

		var err error
		select {
		case <-co.inbox.ready:
		case <-sendable:
			err = co.sendMessages()
		case cmd := <-co.commands:
			err = co.handle(cmd)
		case <-co.unacked.timer.C:
			co.redeliver()
		case <-holding:
			if held == co.current && co.conn.srv.broker.Memory().Contended(memory.PoolRead) {
				co.returnEntries()
			}

			held = nil
			holding = nil
		case <-newPartitions:
			err = co.addPartitions()
		case <-co.conn.ctx.Done():
			err = co.conn.ctx.Err()
		}

		if err != nil {
			return err
		}
	}
}

// credit returns how many more messages the client can take.
func (co *consumer) credit() int {
	credit := co.permits
	if !co.pull {
		credit = co.window - co.unanswered - len(co.unacked.messages) + co.unacked.nacked
	}

	if credit <= 0 || !co.unacked.makeRoom(co.conn) {
		return 0
	}

	return credit
}

// advance moves current to the next message that has to be sent, or sets it to nil. It stops before an entry that
// mayOpen refuses.
func (co *consumer) advance(mayOpen func(entry []byte) bool) error {
	for {
		if co.current == nil {
			d, ok := co.inbox.peek()
			if !ok || !mayOpen(d.Entry.Data) {
				return nil
			}

			co.current = &openEntry{delivery: d, lease: d.Lease}
			if err := co.unpack(co.current); err != nil {
				return err
			}
		}

		switch e := co.current; {
		case e.source.closed.Load() != nil || (!co.opts.Type.IsShared() && e.Epoch < e.source.epoch):
			co.dropEntry() // it will be delivered again
		case e.messages.Message.CompactedOut:
			co.ack(e.source, e.id())
			co.nextMessage()
		case e.IsAcked(e.messages.Message.Index) || co.wasSent(e.id()):
			co.nextMessage()
		default:
			return nil
		}
	}
}

func anyEntry([]byte) bool { return true }

// opensAtOnce reports whether unpack does not wait for memory.
func opensAtOnce(entry []byte) bool {
	var m wire.Message
	return m.ParseStored(entry) == nil && m.Compression == pulsarpb.CompressionType_NONE
}

// wasSent reports whether the client has a message already. The core delivers an entry again after
// it was returned, or its topic was reloaded.
func (co *consumer) wasSent(id messageID) bool {
	if co.isReader() {
		last, ok := co.last[id.partition]
		return ok && co.conn.topic.IsPersistent() && id.position == last.position && id.index <= last.index
	}

	return co.unacked.has(id)
}

// unpack decompresses e and moves to its first message.
func (co *consumer) unpack(e *openEntry) error {
	var m wire.Message
	limit := co.conn.srv.opts.MaxMessageSize
	err := m.ParseStored(e.Entry.Data)
	switch {
	case err != nil:
	case m.IsChunk():
		err = errors.New("it is chunked")
	case m.EncryptionKeys > 0:
		err = errors.New("it is encrypted")
	case m.Compression == pulsarpb.CompressionType_NONE:
		limit = len(m.Payload)
	case int64(m.UncompressedSize) > int64(limit):
		err = errors.New("it exceeds limits.message_size when decompressed")
	default:
		err := co.conn.srv.broker.Memory().Extend(co.conn.ctx, memory.PoolRead, &e.lease,
			e.Lease.Bytes()+int64(m.UncompressedSize))
		if err != nil {
			return err
		}
	}

	if err == nil {
		e.messages, err = co.conn.srv.batches.Iterate(&m, limit)
	}

	if err != nil {
		return closef(websocket.StatusUnsupportedData, "Message %s needs a Pulsar client or must be skipped: %v",
			e.Entry.Position, err)
	}

	e.messages.Next() // an entry has at least one

	return nil
}

func (co *consumer) nextMessage() {
	e := co.current
	if e.messages.Next() {
		return
	}

	if co.isReader() {
		e.source.core.Ack([]edge.AckID{{Position: e.Entry.Position}}, true, nil)
	}

	co.dropEntry()
}

func (co *consumer) dropEntry() {
	co.inbox.pop(&co.current.delivery)
	co.current.lease.Release()
	*co.current = openEntry{} // run may still refer to it
	co.current = nil
}

// returnEntries releases the memory of all entries that are not sent completely.
func (co *consumer) returnEntries() {
	co.inbox.returnAll(co.current)
	if e := co.current; e != nil {
		*e = openEntry{}
		co.current = nil
	}
}

// sendMessages sends the current message to the client, or to the dead letter topic. Small messages share the writes
// to the socket with those that can follow them at once.
func (co *consumer) sendMessages() error {
	if co.isDeadLetter(co.current) {
		co.deadLetter(co.current)
		co.nextMessage()
		return nil
	}

	out := &co.conn.out
	defer co.conn.writes.more.Store(false)

	for sent := 1; ; sent++ {
		co.conn.writes.more.Store(false) // the fragments of a large message are not gathered
		co.beginMessage()
		if sent == maxBurst || !out.isSmall() || !co.mayContinue() {
			err := out.end()
			co.nextMessage()
			return err
		}

		// Once a message is gathered, another one must be written, so that one is chosen first.
		co.nextMessage()
		unreadable := co.advance(opensAtOnce)
		more := unreadable == nil && co.current != nil && !co.isDeadLetter(co.current)
		co.conn.writes.more.Store(more)
		if err := out.end(); err != nil || !more {
			return cmp.Or(err, unreadable)
		}
	}
}

// mayContinue reports whether a message is queued after the current one, and the client can take it.
func (co *consumer) mayContinue() bool {
	e := co.current
	isLastOfEntry := e.messages.Message.Index+1 >= int(e.Entry.Meta.Messages)
	return (!isLastOfEntry || co.inbox.queuedMessages() > e.Unacked()) && co.credit() > 0
}

func (co *consumer) isDeadLetter(e *openEntry) bool {
	return co.maxRedeliveries > 0 && int64(e.Redelivered) > int64(co.maxRedeliveries)
}

// beginMessage records the current message as sent, and writes it to the output, which the caller must end.
func (co *consumer) beginMessage() {
	e := co.current
	id := e.id()
	switch {
	case co.onlyCounts():
		co.last[id.partition] = id
		co.unanswered = min(co.unanswered+1, co.window)
	case co.ackTimeout > 0:
		co.unacked.put(id, unackedMessage{redeliverAt: time.Now().Add(co.ackTimeout)})
	default:
		co.unacked.put(id, unackedMessage{})
	}

	co.permits = max(co.permits-1, 0)
	co.conn.listed.CountOut(1)
	writeMessage(&co.conn.out, id, &e.Delivery, &e.messages.Message)
}

// handle executes a command of the client.
func (co *consumer) handle(cmd command) error {
	switch {
	case cmd.Type == "isEndOfTopic":
		end := !slices.ContainsFunc(co.sources, func(s *source) bool { return !s.ended.Load() })
		co.conn.out.writeText(`{"endOfTopic":` + strconv.FormatBool(end) + "}")
		return co.conn.out.end()
	case co.isReader(), co.onlyCounts() && cmd.Type != "unsubscribe" && cmd.Type != "permit":
		co.unanswered = max(co.unanswered-1, 0)
		return nil
	case cmd.Type == "unsubscribe":
		return co.unsubscribe()
	case cmd.Type == "permit":
		if cmd.PermitMessages == nil || *cmd.PermitMessages < 0 {
			return closef(websocket.StatusInvalidFramePayloadData, "A permit needs permitMessages of at least 0")
		}

		co.permits += int(min(int64(*cmd.PermitMessages), int64(math.MaxInt32-co.permits)))

		return nil
	}

	id, err := parseMessageID(cmd.MessageID)
	s := co.source(id.partition)
	switch {
	case err != nil:
		return closef(websocket.StatusInvalidFramePayloadData, "%v", err)
	case s == nil, id.index >= 0 && (id.index >= id.size || id.size > edge.MaxBatchMessages):
		return closef(websocket.StatusInvalidFramePayloadData,
			"Message ID %.40q has an invalid partition or batch index", cmd.MessageID)
	case cmd.Type != "negativeAcknowledge":
		co.ack(s, id)
	case co.unacked.has(id):
		co.nack(id, co.nackDelay)
	}

	return nil
}

func (co *consumer) ack(s *source, id messageID) {
	s.core.Ack([]edge.AckID{id.ackID()}, false, nil)
	co.unacked.remove(id)
}

func (co *consumer) nack(id messageID, delay time.Duration) {
	co.unacked.put(id, unackedMessage{redeliverAt: time.Now().Add(delay), nacked: true})
}

// redeliver requests the messages whose acknowledgement timeout or negative acknowledgement delay
// has passed. An Exclusive or Failover subscription rewinds to its first unacknowledged message.
func (co *consumer) redeliver() {
	for partition, positions := range co.unacked.takeDue(!co.opts.Type.IsShared()) {
		s := co.source(partition)
		s.epoch++
		s.core.Redeliver(positions, s.epoch)
	}
}
