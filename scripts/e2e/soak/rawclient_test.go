package soak

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/scripts/e2e/harness"
	"wayside/wire"
	pb "wayside/wire/pulsarpb"
)

// pipelineClient is a Pulsar connection that pipelines raw commands. Unlike an official
// client it can create thousands of objects per second, and send what no client would.
type pipelineClient struct {
	t        *testing.T
	conn     net.Conn
	in       *bufio.Reader
	out      []byte              // frames that are not written yet
	nextID   uint64              // of requests, producers and consumers
	messages []*pb.MessageIdData // delivered while waiting for responses
}

// newPipelineClient sends CONNECT on conn. The error is the broker's refusal.
func newPipelineClient(t *testing.T, conn net.Conn) (*pipelineClient, error) {
	c := &pipelineClient{t: t, conn: conn, in: bufio.NewReader(conn)}
	_, err := c.call(&pb.CommandConnect{ClientVersion: proto.String("test"), ProtocolVersion: proto.Int32(21)})
	return c, err
}

func (c *pipelineClient) id() *uint64 {
	c.nextID++
	return proto.Uint64(c.nextID)
}

// queue buffers a command, with an entry if it is a SEND, until the next read.
func (c *pipelineClient) queue(command proto.Message, entry []byte) {
	_ = c.conn.SetDeadline(time.Now().Add(harness.Timeout)) // the next read reports a closed connection
	var err error
	if c.out, err = wire.AppendPayloadCommand(c.out, wire.Wrap(command), entry); err != nil {
		c.t.Error(err)
	}
}

func (c *pipelineClient) flush() error {
	if len(c.out) == 0 {
		return nil
	}

	_, err := c.conn.Write(c.out)
	c.out = nil

	return err
}

// read returns the next command. It answers PINGs and records the ids of MESSAGEs.
func (c *pipelineClient) read() (*pb.BaseCommand, error) {
	if err := c.flush(); err != nil {
		return nil, err
	}

	var size [4]byte
	if _, err := io.ReadFull(c.in, size[:]); err != nil {
		return nil, err
	}

	frame := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(c.in, frame); err != nil {
		return nil, err
	}

	command, err := wire.Decode(frame[4 : 4+binary.BigEndian.Uint32(frame)])
	switch command.GetType() {
	case pb.BaseCommand_PING:
		c.out = append(c.out, wire.PongFrame...)
	case pb.BaseCommand_MESSAGE:
		c.messages = append(c.messages, command.GetMessage().GetMessageId())
	}

	return command, err
}

// responses reads n responses. It returns the last one, and the first refusal as an error.
func (c *pipelineClient) responses(n int) (last *pb.BaseCommand, refusal error) {
	for n > 0 {
		command, err := c.read()
		if err != nil {
			return nil, fmt.Errorf("connection failed: %w", err)
		}

		switch command.GetType() {
		case pb.BaseCommand_PING, pb.BaseCommand_MESSAGE, pb.BaseCommand_WATCH_TOPIC_UPDATE,
			pb.BaseCommand_ACTIVE_CONSUMER_CHANGE:
			continue
		}

		last = command
		n = n - 1
		reason := command.GetError().GetMessage() + command.GetSendError().GetMessage() +
			command.GetAckResponse().GetMessage() +
			command.GetNewTxnResponse().GetMessage() + command.GetAddPartitionToTxnResponse().GetMessage() +
			command.GetGetOrCreateSchemaResponse().GetErrorMessage()
		if reason != "" && refusal == nil {
			refusal = errors.New(reason)
		}
	}

	return last, refusal
}

func (c *pipelineClient) call(command proto.Message) (*pb.BaseCommand, error) {
	c.queue(command, nil)
	return c.responses(1)
}

func (c *pipelineClient) must(command proto.Message) *pb.BaseCommand {
	c.t.Helper()
	response, err := c.call(command)
	if err != nil {
		c.t.Fatalf("%T: %v", command, err)
	}

	return response
}

// pipeline sends n commands before it reads their responses.
func (c *pipelineClient) pipeline(n int, command func(i int) proto.Message) error {
	for i := range n {
		c.queue(command(i), nil)
	}

	_, err := c.responses(n)

	return err
}

func (c *pipelineClient) producerCommand(topic string) *pb.CommandProducer {
	return &pb.CommandProducer{Topic: &topic, ProducerId: c.id(), RequestId: c.id()}
}

func (c *pipelineClient) subscribeCommand(
	topic, subscription string, kind pb.CommandSubscribe_SubType,
) *pb.CommandSubscribe {
	return &pb.CommandSubscribe{
		Topic: &topic, Subscription: &subscription, SubType: &kind, ConsumerId: c.id(), RequestId: c.id(),
		InitialPosition: pb.CommandSubscribe_Earliest.Enum(),
	}
}

// queueSend buffers a SEND. edit, if not nil, changes the message's metadata.
func (c *pipelineClient) queueSend(producer *uint64, payload []byte, edit func(*pb.MessageMetadata)) {
	sequence := c.id()
	meta := &pb.MessageMetadata{
		ProducerName: proto.String("p"),
		SequenceId:   sequence,
		PublishTime:  proto.Uint64(uint64(time.Now().UnixMilli())),
	}
	if edit != nil {
		edit(meta)
	}

	entry, err := wire.Build(meta, payload)
	if err != nil {
		c.t.Error(err)
	}

	c.queue(&pb.CommandSend{ProducerId: producer, SequenceId: sequence, NumMessages: meta.NumMessagesInBatch}, entry)
}

// fill publishes n entries and returns their ledger id. They must fit one ledger.
func (c *pipelineClient) fill(topic string, n int, payload []byte, edit func(*pb.MessageMetadata)) (ledger *uint64) {
	c.t.Helper()
	producer := c.producerCommand(topic)
	c.must(producer)

	for n > 0 {
		window := min(n, 500)
		for range window {
			c.queueSend(producer.ProducerId, payload, edit)
		}

		receipt, err := c.responses(window)
		if err != nil {
			c.t.Fatalf("publish to %s: %v", topic, err)
		}

		ledger = receipt.GetSendReceipt().GetMessageId().LedgerId
		n = n - window
	}

	c.must(&pb.CommandCloseProducer{ProducerId: producer.ProducerId, RequestId: c.id()})

	return ledger
}

// receive grants a consumer n permits and returns the ids of the next n messages.
func (c *pipelineClient) receive(consumer *uint64, n int) []*pb.MessageIdData {
	c.t.Helper()
	c.messages = nil
	c.queue(&pb.CommandFlow{ConsumerId: consumer, MessagePermits: proto.Uint32(uint32(n))}, nil)

	for len(c.messages) < n {
		if _, err := c.read(); err != nil {
			c.t.Fatalf("received %d of %d messages: %v", len(c.messages), n, err)
		}
	}

	return c.messages
}

// begin opens a transaction with a timeout of an hour.
func (c *pipelineClient) begin() (*pb.CommandNewTxnResponse, error) {
	c.must(&pb.CommandTcClientConnectRequest{RequestId: c.id(), TcId: proto.Uint64(0)})
	response, err := c.call(&pb.CommandNewTxn{RequestId: c.id(), TxnTtlSeconds: proto.Uint64(3_600_000)})
	return response.GetNewTxnResponse(), err
}

func (c *pipelineClient) ackCommand(consumer *uint64, ids ...*pb.MessageIdData) *pb.CommandAck {
	return &pb.CommandAck{
		ConsumerId: consumer,
		AckType:    pb.CommandAck_Individual.Enum(),
		MessageId:  ids,
		RequestId:  c.id(),
	}
}
