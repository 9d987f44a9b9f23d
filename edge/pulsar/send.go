package pulsar

import (
	"errors"
	"fmt"
	"syscall"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// noTransactions is what the reference says to a SEND in a transaction.
const noTransactions = "Transaction buffer disable!"

// handleSend handles a SEND with the entry behind it. The entry's buffer is made when
// there is memory for it: that wait is what holds a publisher back.
func (s *session) handleSend(h wire.Header) error {
	if h.Command > maxSendCommand {
		return fmt.Errorf("SEND of %d bytes without its payload, limit %d: %w", h.Command, maxSendCommand, wire.ErrTooLarge)
	}
	p, err := s.sender(h.Command)
	if err != nil || p == nil {
		return err // the reader skips the entry
	}
	if err := s.takeRoomOf(p); err != nil {
		return err
	}
	if err := s.awaitStore(); err != nil {
		return err
	}
	if err := s.takeSlot(); err != nil {
		return err
	}
	m, buf, err := s.entry(h.Payload())
	if err != nil {
		s.slots.give(1) // nobody answers what did not come
		return err
	}
	done := p.answers(s.send.SequenceID, s.send.HighestSequenceID, buf)
	if err := s.describe(&m); err != nil {
		p.core.Refuse(m, err, done)
		return nil
	}
	m.Meta.Producer = p.core.Name()
	p.core.Publish(m, done)
	return nil
}

// takeRoomOf waits, without reading, while the topic's rate holds sends back and they take
// all the memory that they may.
func (s *session) takeRoomOf(p *producer) error {
	if p.core.TryRoom() {
		return nil
	}
	return s.wait(func() error { return p.core.Room(s.ctx) })
}

// awaitStore waits, without reading, while this connection has a third of the memory for publishes before the store.
// That is more than it takes at once: the rest may as well wait at the client, and not ahead of other clients.
func (s *session) awaitStore() error {
	little := func() bool { return s.slots.coming.Load() < s.srv.ahead }
	for !little() {
		if err := s.wait(func() error { return s.slots.wait(s.ctx, little) }); err != nil {
			return err
		}
	}
	return nil
}

// entry reads the entry of a SEND. On an error the session's end gives the loan back.
func (s *session) entry(size int) (m edge.Message, buf *entryBuffer, err error) {
	if err := s.takeMemory(size + entryOverhead); err != nil {
		return m, nil, err
	}
	buf = s.srv.entries.get(size)
	m.Data = buf.data
	if err := s.fill(m.Data); err != nil {
		return m, nil, err
	}
	m.Lease, s.loan = s.loan, memory.Lease{}
	return m, buf, nil
}

// sender reads the command of a SEND and returns its producer, nil if what it sends is
// to be ignored.
func (s *session) sender(size int) (*producer, error) {
	cmd := s.scratch[:]
	if size > len(cmd) {
		cmd = make([]byte, size)
	}
	cmd = cmd[:size]
	if err := s.fill(cmd); err != nil {
		return nil, err
	}
	if err := wire.ParseSend(cmd, &s.send); err != nil {
		return nil, err
	}
	p, ok := s.producers.find(s.send.ProducerID)
	if !ok {
		return nil, breach("SEND to a producer that does not exist")
	}
	if p.state.Load() == creating {
		return nil, breach("SEND to a producer that is not ready")
	}
	p.touch(s.out, p)
	if p.state.Load() != ready {
		p.owed.note(s.send.SequenceID)
		return nil, nil
	}
	if p.waits.Load() {
		return nil, breach("SEND to a producer that waits for exclusive access")
	}
	if !p.owed.passes(s.send.SequenceID) {
		if p.ending.Load() { // what it owes is its own, and its client is about to be told
			return nil, nil
		}
		return nil, breach("SEND before those that the broker has not answered")
	}
	return p, nil
}

// describe states the facts of a message, or says why it is refused.
func (s *session) describe(m *edge.Message) error {
	w, err := wire.ParseMessage(m.Data)
	switch {
	case errors.Is(err, wire.ErrChecksum):
		return edge.ErrChecksum
	case err != nil:
		return fmt.Errorf("%w: Metadata cannot be read", edge.ErrBadMessage)
	case s.send.HasMessageID:
		return fmt.Errorf("%w: Only shadow topic supports sending messages with messageId", edge.ErrNotAllowed)
	case (s.send.HasTxn || w.HasTxn) && !s.srv.broker.Options().Transactions:
		return fmt.Errorf("%w: %s", edge.ErrNotAllowed, noTransactions)
	case len(m.Data) > s.srv.longest():
		return fmt.Errorf("%w: Exceed maximum message size", edge.ErrNotAllowed)
	case w.Check(maxBatch) != nil:
		return fmt.Errorf("%w: The batch cannot hold as many messages as it claims", edge.ErrBadMessage)
	}
	m.Meta = inproc.EntryMetadata(&w)
	f := &m.Meta
	f.SequenceID = s.send.SequenceID
	f.HighestSequenceID = max(f.SequenceID, s.send.HighestSequenceID)
	if w.HasMarker {
		f.Marker = w.Marker
	}
	s.describeTxn(f, &w)
	s.stamp(f)
	return nil
}

// arrival is when a read came back, as facts tell it.
type arrival struct {
	read       uint64 // which, as the source counts them; 0 for none
	wall, mono int64
	boot       uint64
}

// stamp states when an entry came. Those of one read have come together: the clocks are asked once.
func (s *session) stamp(f *edge.EntryMetadata) {
	a := &s.arrived
	if read := s.src.heard.Load(); read != a.read {
		s.srv.broker.Stamp(f)
		*a = arrival{read, f.ReceiveTime, f.ReceiveMono, f.Boot}
	}
	f.ReceiveTime, f.ReceiveMono, f.Boot = a.wall, a.mono, a.boot
}

// describeTxn states the transaction of a message. The Go client names it in the command
// alone; the reference then delivers what was aborted (watched on 4.0.7).
func (s *session) describeTxn(f *edge.EntryMetadata, w *wire.Message) {
	switch {
	case s.send.HasTxn:
		f.InTxn, f.Txn = true, edge.TxnID{Most: s.send.TxnMost, Least: s.send.TxnLeast}
	case w.HasTxn && !w.HasMarker:
		f.InTxn, f.Txn = true, edge.TxnID{Most: w.TxnMost, Least: w.TxnLeast}
	}
}

// answers makes the answer to one SEND, whose entry came in buf. It runs on the store's
// goroutine.
func (p *producer) answers(sequence, highest int64, buf *entryBuffer) func(edge.Receipt, error) {
	bytes := cap(buf.data)
	if p.core.HasRate() { // what that holds back has a bound of its own, and is not to stop other topics
		bytes = 0
	}
	p.s.slots.coming.Add(int64(bytes))
	return func(r edge.Receipt, err error) {
		p.s.slots.stored(bytes)
		if err == nil && !r.Kept {
			p.s.srv.entries.put(buf)
		}
		out := p.s.out
		switch {
		case err == nil && p.state.Load() != gone:
			at := r.Position
			if r.Duplicate {
				at = edge.Earliest // -1:-1
			}
			out.receipt(p.id, sequence, highest, at)
		case err == nil || p.state.Load() == gone || unanswered(err):
			if err != nil {
				first := !p.ending.Swap(true)
				p.owed.note(sequence)
				if first && p.state.Load() != gone && p.s.deviceFailed(err) {
					code, text, _ := explain(err) // the core has logged it
					p.sendError(max(sequence, highest), code, text)
					return
				}
			}
			out.slots.give(1)
		default:
			code, text := p.s.tell(p.operation("message"), err)
			p.sendError(max(sequence, highest), code, text)
		}
	}
}

func (p *producer) sendError(sequence int64, code pulsarpb.ServerError, text string) {
	p.s.out.reply(&pulsarpb.CommandSendError{ProducerId: &p.id, SequenceId: proto.Uint64(uint64(sequence)), Error: &code, Message: &text})
}

// deviceFailed reports whether a write failed because the storage device does. Clients close the
// connection on the SEND_ERROR that this causes, so it must not repeat: it is true only while
// new producers are refused too.
func (s *session) deviceFailed(err error) bool {
	return errors.As(err, new(syscall.Errno)) && s.srv.broker.StorageFailure() != nil
}

// unanswered knows the errors behind which CLOSE_PRODUCER comes.
func unanswered(err error) bool {
	for _, e := range []error{
		edge.ErrClosed, edge.ErrUnloaded, edge.ErrTerminated, edge.ErrClosing, edge.ErrFenced,
		edge.ErrStorage, edge.ErrStoreFull, edge.ErrLogFailed, edge.ErrQuotaHold, edge.ErrQuotaFail,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
