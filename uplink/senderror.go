package uplink

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// sendError is a SEND_ERROR frame: the cloud has refused one send.
type sendError struct {
	sequence uint64
	code     pulsarpb.ServerError
	message  string
}

// Error has the format of the official client's server errors, which classify parses.
func (e *sendError) Error() string { return fmt.Sprintf("server error: %v: %s", e.code, e.message) }

// tooLarge reports whether the send exceeds the maxMessageSize policy of the cloud topic. Pulsar
// has no error code of its own for that.
func (e *sendError) tooLarge() bool {
	return e.code == pulsarpb.ServerError_NotAllowedError && strings.Contains(e.message, "maximum message size")
}

// delayTooLong reports whether the delivery time exceeds the maxDeliveryDelayInMillis policy of the
// cloud topic.
func (e *sendError) delayTooLong() bool {
	return e.code == pulsarpb.ServerError_NotAllowedError && strings.Contains(e.message, "max allowed delivery delay")
}

// endsConnection reports whether the official client closes its connection on this error.
func (e *sendError) endsConnection() bool {
	return e.code != pulsarpb.ServerError_NotAllowedError && e.code != pulsarpb.ServerError_TopicTerminatedError
}

// sendErrors routes the SEND_ERROR frames of one client to its sessions.
//
// The official client never reports them to the sender. It either closes the connection or
// silently stops passing receipts to the producer. But it hands every command that it receives to
// its debug logger, and that is where we take them from.
type sendErrors struct {
	mu       sync.Mutex
	sessions map[uint64]*session // by producer ID
}

// receivedCommand is the format of the client's debug line whose first argument is the command.
const receivedCommand = "Received command: %s -- payload: %v"

// sendErrorField is the number of BaseCommand.send_error.
const sendErrorField = protoreflect.FieldNumber(pulsarpb.BaseCommand_SEND_ERROR)

func (r *sendErrors) add(s *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sessions == nil {
		r.sessions = map[uint64]*session{}
	}
	for _, id := range s.producerIDs {
		r.sessions[id] = s
	}
}

func (r *sendErrors) remove(s *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range s.producerIDs {
		delete(r.sessions, id)
	}
}

// observe is called on the connection's reader goroutine, in order with the receipts, before the
// client handles command, which has the client's own BaseCommand type.
func (r *sendErrors) observe(command proto.Message) {
	m := command.ProtoReflect()
	if field := m.Descriptor().Fields().ByNumber(sendErrorField); field == nil || !m.Has(field) {
		return
	}
	encoded, err := proto.Marshal(command)
	if err != nil {
		return // the receipt timeout ends the session
	}
	decoded, err := wire.Decode(encoded)
	if err != nil {
		return
	}
	frame := decoded.GetSendError()
	r.mu.Lock()
	s := r.sessions[frame.GetProducerId()]
	r.mu.Unlock()
	if s == nil {
		return
	}
	e := &sendError{frame.GetSequenceId(), frame.GetError(), firstLine(s.client.link.login.hide(frame.GetMessage()))}
	if e.endsConnection() {
		s.lost.Store(true) // see lastWords
	}
	s.broken.Store(true)
	s.post(sendResult{Producer: s, Index: e.sequence, Err: e})
}

// maxStrikes is how many times in a row the cloud must answer a send with NotAllowedError, for an
// unknown reason, before the refusal is taken as permanent.
const maxStrikes = 3

// sendFailed handles the first failure of a session, which ends it.
func (f *forwarder) sendFailed(e *event, now time.Time) {
	kind, reason := classify(e.err), plainWords(e.err, "")
	tooLarge := isTooLarge(e.err)
	if refusal, ok := errors.AsType[*sendError](e.err); ok {
		f.counts.refusals.Add(1)
		kind, reason = f.judge(refusal)
	}
	if kind != poison {
		f.fail(kind, reason, now)
		return
	}
	f.up.flight.lose(f.lastSend) // no receipt will free its share of the send window
	f.endSession()
	f.line.refused(e.index, reason, tooLarge)
}

// judge classifies a SEND_ERROR and describes it.
func (f *forwarder) judge(e *sendError) (kind trouble, reason string) {
	reason = fmt.Sprintf("the cloud refused a send with %v: %s", e.code, e.message)
	switch {
	case e.tooLarge():
		return poison, "larger than the maxMessageSize of the cloud topic"
	case e.delayTooLong():
		return poison, reason
	case e.code != pulsarpb.ServerError_NotAllowedError:
		return serverTrouble(e.code.String()), reason
	case f.suspect != e.sequence:
		f.suspect, f.strikes = e.sequence, 0
	}
	if f.strikes++; f.strikes < maxStrikes {
		return refused, reason
	}
	f.strikes = 0
	return poison, reason
}
