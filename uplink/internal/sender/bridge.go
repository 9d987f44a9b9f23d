package sender

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/uplink/cloud"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// unusedConnTimeout is how often a bridge checks whether it has had no producer, consumer or request, as that of the
// lookups soon has. It then closes its connections.
const unusedConnTimeout = time.Minute

// A bridge joins one connection of the official client to a Conn. It keeps these invariants:
//
//   - The client reads only commands that the bridge has decoded and encoded again. Each answers a request of the
//     client with the type that it expects, or concerns one of its producers or consumers; see answers.go.
//   - The cloud never receives the empty message that stands for a Frame. It would store it under the frame's
//     sequence ID, and then drop the frame as a duplicate.
//   - The kernel never goes on sending a frame after the socket is closed or the process has ended. The frame could
//     follow newer messages, which another run sends under its own producer name.
//
// One goroutine copies each direction.
type bridge struct {
	relay  *relay
	client *client
	local  net.Conn
	conn   *cloud.Conn

	mu         sync.Mutex
	requests   map[uint64]request   // those that await an answer, by request ID
	producers  map[uint64]*Producer // by producer ID; the values are nil if client.isStandalone
	subscribed bool                 // only a standalone client has consumers
	sends      int                  // those without a receipt, including refused ones
	used       bool                 // the client has sent a command since the last call of isUnused
}

// request is what a bridge remembers of a request of the client.
type request struct {
	answer     pulsarpb.BaseCommand_Type // the type of its answer, unless that is an ERROR
	topic      string
	producerID uint64           // of a PRODUCER
	schema     *pulsarpb.Schema // of a PRODUCER or a GET_OR_CREATE_SCHEMA
}

func newBridge(r *relay, local net.Conn, conn *cloud.Conn) *bridge {
	return &bridge{
		relay: r, client: r.client, local: local, conn: conn,
		requests: map[uint64]request{}, producers: map[uint64]*Producer{}, used: true,
	}
}

// run copies commands until one side fails, the bridge is unused, or ctx ends. cancel must close both connections.
func (b *bridge) run(ctx context.Context, cancel context.CancelFunc) {
	var copying sync.WaitGroup
	defer copying.Wait()
	defer cancel()

	copying.Go(func() {
		defer cancel()

		for frames := wire.NewReader(b.local, math.MaxInt32); b.copyUp(frames) == nil; {
		}
	})
	copying.Go(func() {
		defer cancel()

		err := b.confirmConnect()
		for err == nil {
			err = b.copyDown()
		}

		b.reportEnd(err) // before the client notices
	})

	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(b.client.pool.unusedTimeout):
			if b.isUnused() {
				return
			}
		}
	}
}

// confirmConnect completes the client's handshake. Only a standalone client checks the size of messages itself.
func (b *bridge) confirmConnect() error {
	connected := &pulsarpb.CommandConnected{ServerVersion: new("relay")}
	if b.client.isStandalone {
		connected.MaxMessageSize = new(int32(min(b.maxMessageSize(), maxConsumedEntry)))
	}

	return b.toClient(wire.Wrap(connected), nil)
}

func (b *bridge) maxMessageSize() int {
	return cmp.Or(max(b.conn.MaxMessageSize, 0), wire.DefaultMaxMessageSize)
}

// reportEnd tells the pool why the connection to the cloud has ended, if there is more to say than that.
func (b *bridge) reportEnd(err error) {
	switch pool := b.client.pool; {
	case errors.As(err, new(*cloud.Error)):
		pool.setHint(cloud.ErrorOf(err))
	case errors.Is(err, os.ErrDeadlineExceeded):
		pool.setHint(cloud.Error{Cause: cloud.Unreachable, Message: "the connection stopped responding"})
	case errors.Is(err, wire.ErrMalformed), errors.Is(err, wire.ErrTooLarge):
		pool.setHint(cloud.Error{
			Cause: cloud.Unavailable, Message: "the cloud has violated the Pulsar protocol: " + err.Error(),
		})
	}
}

func (b *bridge) isUnused() bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	used := b.used
	b.used = false

	return !used && len(b.producers) == 0 && !b.subscribed
}

// copyUp passes one command of the client to the cloud.
func (b *bridge) copyUp(frames *wire.Reader) error {
	cmd, entry, err := readFrame(frames)
	if err != nil {
		return err
	}

	pr, wanted := b.noteCommand(cmd)
	if !wanted {
		return nil
	}

	if pr != nil {
		return b.sendFrame(pr, cmd, entry)
	}

	frame, err := wire.AppendPayloadCommand(nil, cmd, entry)
	if err != nil {
		return err
	}

	return b.conn.WriteFrame(frame, nil)
}

// noteCommand remembers what the answer to a command of the client will concern. It reports whether the command is
// still wanted. For a SEND that stands for a Frame, it returns the producer.
func (b *bridge) noteCommand(cmd *pulsarpb.BaseCommand) (pr *Producer, wanted bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.used = true
	success := request{answer: pulsarpb.BaseCommand_SUCCESS}

	switch cmd.GetType() {
	case pulsarpb.BaseCommand_SEND:
		b.setSendsLocked(b.sends + 1)
		pr = b.producers[cmd.Send.GetProducerId()]

		return pr, pr != nil || b.client.isStandalone
	case pulsarpb.BaseCommand_PRODUCER:
		return nil, b.noteProducerLocked(cmd.Producer)
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		delete(b.producers, cmd.CloseProducer.GetProducerId())
		b.requests[cmd.CloseProducer.GetRequestId()] = success
	case pulsarpb.BaseCommand_LOOKUP:
		q := cmd.LookupTopic
		b.requests[q.GetRequestId()] = request{answer: pulsarpb.BaseCommand_LOOKUP_RESPONSE, topic: q.GetTopic()}
	case pulsarpb.BaseCommand_PARTITIONED_METADATA:
		q := cmd.PartitionMetadata
		b.requests[q.GetRequestId()] = request{
			answer: pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE, topic: q.GetTopic(),
		}
	case pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA:
		q := cmd.GetOrCreateSchema
		b.requests[q.GetRequestId()] = request{
			answer: pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA_RESPONSE, topic: q.GetTopic(), schema: q.GetSchema(),
		}
	case pulsarpb.BaseCommand_SUBSCRIBE:
		b.subscribed = true
		b.requests[cmd.Subscribe.GetRequestId()] = success
	case pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID:
		answer := pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID_RESPONSE
		b.requests[cmd.GetLastMessageId.GetRequestId()] = request{answer: answer}
	case pulsarpb.BaseCommand_UNSUBSCRIBE:
		b.requests[cmd.Unsubscribe.GetRequestId()] = success
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		b.requests[cmd.CloseConsumer.GetRequestId()] = success
	}

	return nil, true
}

// setSendsLocked sets the number of sends without a receipt. While there are any, closing the socket resets it.
func (b *bridge) setSendsLocked(n int) {
	const reset, closeInOrder = 0, -1

	b.sends = n
	linger := closeInOrder
	if n > 0 {
		linger = reset
	}

	_ = b.conn.Socket().SetLinger(linger) // it may be closed already
}

// noteProducerLocked finds the Producer that q opens. It reports false if the call has timed out while q has waited
// behind a slow send.
func (b *bridge) noteProducerLocked(q *pulsarpb.CommandProducer) bool {
	var pr *Producer
	if properties := q.GetMetadata(); len(properties) == 1 && properties[0].GetKey() == callProperty {
		pr = b.client.calls.producer(properties[0].GetValue())
		q.Metadata = nil
	}

	if pr == nil && !b.client.isStandalone {
		return false
	}

	b.producers[q.GetProducerId()] = pr
	b.requests[q.GetRequestId()] = request{
		answer: pulsarpb.BaseCommand_PRODUCER_SUCCESS, producerID: q.GetProducerId(), schema: q.GetSchema(),
	}

	return true
}

// sendFrame writes the producer's Frame in the place of the client's empty message. The client cannot label a batch
// with highest_sequence_id, may split one, and changes some fields of a message.
func (b *bridge) sendFrame(pr *Producer, cmd *pulsarpb.BaseCommand, empty []byte) error {
	out := pr.outgoing.Swap(nil)
	if out == nil || out.Header.GetSequenceId() != cmd.Send.GetSequenceId() { // its Send has returned
		return nil
	}

	m, err := wire.ParseMessage(empty)
	if err != nil {
		return err
	}

	version, registered := b.schemaVersion(pr, out.Schema)
	if !registered {
		out.refuse(&cloud.Error{
			Stage: cloud.StageSchema, Schema: cloud.SchemaNotAtFault, Message: "the client has not asked for it",
		})

		return nil
	}

	header := &pulsarpb.MessageMetadata{
		ProducerName:  new(string(m.ProducerName)),
		PublishTime:   new(uint64(m.PublishTime)),
		SchemaVersion: version,
	}
	proto.Merge(header, out.Header)

	// The producer of a chunk has made its payload fit.
	if header.GetTotalChunkMsgSize() == 0 && proto.Size(header)+len(out.Payload) > b.maxMessageSize() {
		out.refuse(&cloud.Error{Cause: cloud.TooLarge})
		return nil
	}

	cmd.Send.HighestSequenceId = header.HighestSequenceId
	cmd.Send.NumMessages = header.NumMessagesInBatch

	head, err := wire.AppendFrameHead(nil, cmd, header, out.Payload)
	if err != nil {
		out.refuse(err)
		return nil
	}

	return b.conn.WriteFrame(head, out.Payload)
}

// schemaVersion returns the cloud's version of a schema, which may be nil.
func (b *bridge) schemaVersion(pr *Producer, schema Schema) (version []byte, registered bool) {
	if schema == nil {
		return nil, true
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	version, registered = pr.schemaVersions[schema.GetSchemaInfo().Schema]

	return version, registered
}

func (b *bridge) toClient(cmd *pulsarpb.BaseCommand, entry []byte) error {
	frame, err := wire.AppendPayloadCommand(nil, cmd, entry)
	if err == nil {
		_, err = b.local.Write(frame)
	}

	return err
}
