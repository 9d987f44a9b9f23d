package cloud

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// SingleMessage describes the message of BrokerSet.Publish.
type SingleMessage struct {
	Topic    string // a topic without partitions, or one partition
	Producer string
	Key      string
	Schema   *pulsarpb.Schema
	// Payload is called once, when the cloud has accepted the producer.
	Payload func() []byte
	// Opened, if not nil, is called before Payload with the highest sequence ID that the cloud has for Producer, or -1.
	Opened func(highest int64)
}

// ErrDuplicate means that the cloud has dropped a message because of its sequence ID.
var ErrDuplicate = errors.New("the message was dropped as a duplicate")

// Publish opens a producer, sends one message and waits for its receipt. The sequence ID follows the highest
// that the cloud has for the producer's name. If another client has used up the name's IDs, the error is ErrDuplicate.
// Closing the set closes the producer.
func (s *BrokerSet) Publish(m SingleMessage) error {
	p, err := s.openProducer(m.Topic, m.Producer, m.Schema)
	if err != nil {
		return err
	}

	if m.Opened != nil {
		m.Opened(p.lastSequence)
	}

	if err := p.send(KeyedMessage{m.Key, m.Payload()}); err != nil {
		return err
	}

	return p.conn.awaitReceipt()
}

// KeyedMessage is a message of BrokerSet.PublishAll.
type KeyedMessage struct {
	Key     string
	Payload []byte
}

// publishWindow bounds the sends of PublishAll that have no receipt.
const publishWindow = 100

// PublishAll is like Publish for several messages without a schema.
func (s *BrokerSet) PublishAll(topic, producer string, messages []KeyedMessage) error {
	p, err := s.openProducer(topic, producer, nil)
	if err != nil {
		return err
	}

	for window := range slices.Chunk(messages, publishWindow) {
		for _, m := range window {
			if err := p.send(m); err != nil {
				return err
			}
		}

		for range window {
			if err := p.conn.awaitReceipt(); err != nil {
				return err
			}
		}
	}

	return nil
}

// soleProducer is the only producer of its connection.
type soleProducer struct {
	conn          *Conn
	name          string
	schemaVersion []byte
	lastSequence  int64
}

func (s *BrokerSet) openProducer(topic, name string, schema *pulsarpb.Schema) (*soleProducer, error) {
	c, err := s.Lookup(topic)
	if err != nil {
		return nil, err
	}

	reply, err := c.Request(&pulsarpb.CommandProducer{
		Topic:        &topic,
		ProducerId:   proto.Uint64(0),
		RequestId:    c.RequestID(),
		ProducerName: &name,
		Schema:       schema,
	}, pulsarpb.BaseCommand_PRODUCER_SUCCESS)
	if err != nil {
		return nil, err
	}

	success := reply.GetProducerSuccess()

	return &soleProducer{c, name, success.GetSchemaVersion(), success.GetLastSequenceId()}, nil
}

func (p *soleProducer) send(m KeyedMessage) error {
	p.lastSequence++
	sequence := proto.Uint64(uint64(p.lastSequence))
	entry, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName:  &p.name,
		SequenceId:    sequence,
		PublishTime:   proto.Uint64(uint64(max(p.conn.dialer.cfg.Clock().UnixMilli(), 0))),
		PartitionKey:  &m.Key,
		SchemaVersion: p.schemaVersion,
	}, m.Payload)
	if err != nil {
		return err
	}

	frame, err := wire.AppendPayloadCommand(nil,
		wire.Wrap(&pulsarpb.CommandSend{ProducerId: proto.Uint64(0), SequenceId: sequence}), entry)
	if err != nil {
		return err
	}

	return p.conn.WriteFrame(frame, nil)
}

// awaitReceipt waits up to the timeout of a request for the result of the oldest send on the connection.
func (c *Conn) awaitReceipt() error {
	c.deadline = time.Now().Add(c.dialer.Timeout())
	defer func() { c.deadline = time.Time{} }()

	switch reply, err := c.Next(); {
	case err != nil:
		return fmt.Errorf("no receipt: %w", err)
	case reply.GetType() == pulsarpb.BaseCommand_SEND_ERROR:
		return c.dialer.RequestError(reply.GetSendError().GetError(), reply.GetSendError().GetMessage())
	case reply.GetType() != pulsarpb.BaseCommand_SEND_RECEIPT:
		return fmt.Errorf("received %v instead of a receipt", reply.GetType())
	case PositionOf(reply.GetSendReceipt().GetMessageId()) == NoEntry:
		return ErrDuplicate
	}

	return nil
}
