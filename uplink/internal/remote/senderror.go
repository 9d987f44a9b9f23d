package remote

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// SendError is a SEND_ERROR frame: the cloud has refused one send.
type SendError struct {
	Code    pulsarpb.ServerError
	Message string
}

// Error uses the format of the official client's server errors, which Classify parses.
func (e *SendError) Error() string { return fmt.Sprintf("server error: %v: %s", e.Code, e.Message) }

// TooLarge reports whether the send exceeds the maxMessageSize policy of the cloud topic. Pulsar
// has no separate error code for that.
func (e *SendError) TooLarge() bool {
	return e.Code == pulsarpb.ServerError_NotAllowedError && strings.Contains(e.Message, "maximum message size")
}

// DelayTooLong reports whether the delivery time exceeds the maxDeliveryDelayInMillis policy of the
// cloud topic.
func (e *SendError) DelayTooLong() bool {
	return e.Code == pulsarpb.ServerError_NotAllowedError && strings.Contains(e.Message, "max allowed delivery delay")
}

// endsConnection reports whether the official client closes its connection on this error.
func (e *SendError) endsConnection() bool {
	return e.Code != pulsarpb.ServerError_NotAllowedError && e.Code != pulsarpb.ServerError_TopicTerminatedError
}

// sendErrorRouter routes the SEND_ERROR frames of one client to its producers.
//
// The official client never reports them to the sender. It either closes the connection or silently
// stops passing receipts to the producer. But it passes every command that it receives to its debug
// logger, where the router intercepts them.
type sendErrorRouter struct {
	mu        sync.Mutex
	producers map[uint64]*Producer // the key is the producer ID
}

// receivedCommand is the format of the client's debug line whose first argument is the command.
const receivedCommand = "Received command: %s -- payload: %v"

// convertCommand converts a command of the client's own BaseCommand type. It returns nil unless that is of the given
// kind.
func convertCommand(command proto.Message, kind pulsarpb.BaseCommand_Type) *pulsarpb.BaseCommand {
	m := command.ProtoReflect()
	if field := m.Descriptor().Fields().ByNumber(protoreflect.FieldNumber(kind)); field == nil || !m.Has(field) {
		return nil
	}

	encoded, err := proto.Marshal(command)
	if err != nil {
		return nil
	}

	decoded, err := wire.Decode(encoded)
	if err != nil {
		return nil
	}

	return decoded
}

func (r *sendErrorRouter) add(pr *Producer) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.producers == nil {
		r.producers = map[uint64]*Producer{}
	}

	r.producers[pr.id] = pr
}

func (r *sendErrorRouter) remove(pr *Producer) {
	r.mu.Lock()
	defer r.mu.Unlock()

	delete(r.producers, pr.id)
}

func (r *sendErrorRouter) all() []*Producer {
	r.mu.Lock()
	defer r.mu.Unlock()

	return slices.Collect(maps.Values(r.producers))
}

// observe is called on the connection's reader goroutine, in order with the receipts, before the
// client handles command, which has the client's own BaseCommand type.
func (r *sendErrorRouter) observe(command proto.Message) {
	frame := convertCommand(command, pulsarpb.BaseCommand_SEND_ERROR).GetSendError()
	if frame == nil {
		return
	}

	r.mu.Lock()
	pr := r.producers[frame.GetProducerId()]
	r.mu.Unlock()
	if pr == nil {
		return
	}

	e := &SendError{frame.GetError(), FirstLine(pr.client.pool.auth.redact(frame.GetMessage()))}
	if e.endsConnection() {
		pr.lost.Store(true) // see closeGrace
	}

	pr.cancel(e)
}
