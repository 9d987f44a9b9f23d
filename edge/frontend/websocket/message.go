package websocket

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// messageID identifies one message. Clients see it as a MessageIdData in base64.
type messageID struct {
	position  edge.Position
	partition int32 // -1 unless the topic is a partition
	index     int32 // its index in the batch; -1 if the entry is not a batch
	size      int32 // the number of messages in the batch; 0 if the entry is not a batch
}

// appendTo appends id as a MessageIdData, with the same fields as the Java client's MessageId.toByteArray.
func (id messageID) appendTo(data []byte) []byte {
	add := func(field protowire.Number, value int64) {
		data = protowire.AppendVarint(protowire.AppendTag(data, field, protowire.VarintType), uint64(value))
	}

	// The numbers are those of the fields in PulsarApi.proto.
	add(1, id.position.Ledger)
	add(2, id.position.Entry)
	if id.partition >= 0 {
		add(3, int64(id.partition))
	}

	if id.index >= 0 {
		add(4, int64(id.index))
	}

	add(6, int64(id.size))

	return data
}

func parseMessageID(s string) (messageID, error) {
	var m pulsarpb.MessageIdData
	data, err := decodeBase64(s)
	if err != nil || proto.Unmarshal(data, &m) != nil {
		return messageID{}, fmt.Errorf("%.40q is not a message ID", s)
	}

	position := edge.Position{Ledger: int64(m.GetLedgerId()), Entry: int64(m.GetEntryId())}

	return messageID{position, m.GetPartition(), m.GetBatchIndex(), m.GetBatchSize()}, nil
}

// ackID returns the acknowledgement of this message alone.
func (id messageID) ackID() edge.AckID {
	ack := edge.AckID{Position: id.position}
	if id.index < 0 {
		return ack
	}

	ack.Size = int(id.size)
	ack.AckSet = make([]uint64, (id.size+63)/64)
	for i := range ack.AckSet {
		ack.AckSet[i] = math.MaxUint64 >> max(0, 64*(i+1)-ack.Size)
	}

	ack.AckSet[id.index/64] &^= 1 << (id.index % 64)

	return ack
}

// decodeBase64 decodes s with or without padding, as Java does.
func decodeBase64(s string) ([]byte, error) {
	return base64.RawStdEncoding.DecodeString(strings.TrimRight(s, "="))
}

// Limits of a producer's message, which bound its size when decoded.
const (
	maxProperties = 1000
	maxContext    = 1 << 10 // bytes
	maxClusters   = 1 << 10 // bytes of JSON
)

// producerMessage is a message from a producer. Pulsar 4.0.7 also ignores all other fields, except
// those for end-to-end encryption.
type producerMessage struct {
	Payload             *string    `json:"payload"`
	Properties          properties `json:"properties"`
	Context             *scalar    `json:"context"`
	Key                 *scalar    `json:"key"`
	ReplicationClusters clusters   `json:"replicationClusters"`
	EventTime           *scalar    `json:"eventTime"`
	DeliverAt           rest.Int   `json:"deliverAt"`
	DeliverAfterMs      rest.Int   `json:"deliverAfterMs"`
}

func (m *producerMessage) setString(name, value []byte) bool {
	switch string(name) {
	case "payload":
		m.Payload = new(string(value))
	case "context":
		m.Context = new(scalar(value))
	case "key":
		m.Key = new(scalar(value))
	case "eventTime":
		m.EventTime = new(scalar(value))
	default:
		return false
	}

	return true
}

// scalar is a string. As in Pulsar, numbers and booleans are converted.
type scalar string

// UnmarshalJSON implements json.Unmarshaler.
func (s *scalar) UnmarshalJSON(data []byte) error {
	switch data[0] {
	case '"':
		return json.Unmarshal(data, (*string)(s))
	case '{', '[', 'n':
		return fmt.Errorf("expected a string, got %.40s", data)
	}

	*s = scalar(data)

	return nil
}

type properties []*pulsarpb.KeyValue

// UnmarshalJSON keeps the order of the properties, and stops at maxProperties.
func (p *properties) UnmarshalJSON(data []byte) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	if first, _ := dec.Token(); first != nil && first != json.Delim('{') { // data is valid JSON
		return errors.New("properties must be an object")
	}

	for dec.More() {
		if len(*p) == maxProperties {
			return fmt.Errorf("more than %d properties", maxProperties)
		}

		token, _ := dec.Token()
		key, _ := token.(string)
		var value scalar
		if err := dec.Decode(&value); err != nil {
			return fmt.Errorf("property %.40q: %w", key, err)
		}

		*p = append(*p, &pulsarpb.KeyValue{Key: &key, Value: (*string)(&value)})
	}

	return nil
}

type clusters []string

// UnmarshalJSON checks the size of the list first.
func (c *clusters) UnmarshalJSON(data []byte) error {
	if len(data) > maxClusters {
		return fmt.Errorf("replicationClusters is longer than %d bytes", maxClusters)
	}

	return json.Unmarshal(data, (*[]string)(c))
}

// The results in a producerAck. The numbers are Pulsar's WebSocketError codes.
const (
	resultOK       = "ok"
	resultBadJSON  = "send-error:3"
	resultEncoding = "send-error:7"
	resultFailed   = "send-error:8"
)

// producerAck is the answer to a producerMessage.
type producerAck struct {
	Result    string
	ErrorMsg  string
	MessageID messageID // valid if Result is resultOK
	Context   *scalar
}

func writeAck(out *output, a *producerAck) {
	out.writeText(`{"result":`)
	out.writeString([]byte(a.Result))
	if a.ErrorMsg != "" {
		out.writeText(`,"errorMsg":`)
		out.writeString([]byte(a.ErrorMsg))
	}

	if a.Result == resultOK {
		var scratch [64]byte
		out.writeText(`,"messageId":`)
		out.writeBase64(a.MessageID.appendTo(scratch[:0]))
	}

	if a.Context != nil {
		out.writeText(`,"context":`)
		out.writeString([]byte(*a.Context))
	}

	out.writeText(`,"errorCode":0,"schemaVersion":0}`) // Pulsar always sends these as 0
}

func (a *producerAck) fail(result string, reason any) {
	a.Result = result
	a.ErrorMsg = fmt.Sprintf("%.256s", reason)
}

// parseProducerMessage returns the content of a message and its answer. If the message is invalid,
// the answer has a result and meta is nil. now is the publish time. It overwrites text.
func parseProducerMessage(
	text []byte, now time.Time,
) (meta *pulsarpb.MessageMetadata, payload []byte, ack producerAck) {
	var m producerMessage
	err := unmarshal(text, &m)
	if err == nil && m.Context != nil && len(*m.Context) > maxContext {
		err = fmt.Errorf("context is longer than %d bytes", maxContext)
	}

	if err != nil {
		ack.fail(resultBadJSON, rest.Reason(rest.InvalidBody(err)))
		return nil, nil, ack
	}

	ack.Context = m.Context
	if meta, payload, err = m.decode(now.UnixMilli()); err != nil {
		ack.fail(resultEncoding, err)
	}

	return meta, payload, ack
}

func (m *producerMessage) decode(now int64) (*pulsarpb.MessageMetadata, []byte, error) {
	if m.Payload == nil {
		return nil, nil, errors.New("payload is missing")
	}

	payload, err := decodeBase64(*m.Payload)
	if err != nil {
		return nil, nil, fmt.Errorf("payload is not base64: %w", err)
	}

	meta := &pulsarpb.MessageMetadata{
		PublishTime:  new(uint64(now)),
		Properties:   m.Properties,
		PartitionKey: (*string)(m.Key),
		ReplicateTo:  m.ReplicationClusters,
	}
	if m.EventTime != nil {
		t, err := time.Parse(time.RFC3339, string(*m.EventTime))
		if err != nil || t.UnixMilli() <= 0 {
			return nil, nil, fmt.Errorf("eventTime %.40q is not an RFC 3339 time after 1970", *m.EventTime)
		}

		meta.EventTime = new(uint64(t.UnixMilli()))
	}

	switch {
	case m.DeliverAfterMs > 0:
		meta.DeliverAtTime = new(now + min(int64(m.DeliverAfterMs), math.MaxInt64/2))
	case m.DeliverAt > 0:
		meta.DeliverAtTime = new(int64(m.DeliverAt))
	}

	return meta, payload, nil
}

// command is a message from a consumer or reader. Without a known type, it is an acknowledgement.
type command struct {
	Type           string    `json:"type"`
	MessageID      string    `json:"messageId"`
	PermitMessages *rest.Int `json:"permitMessages"`
}

func (c *command) setString(name, value []byte) bool {
	switch string(name) {
	case "type":
		c.Type = string(value)
	case "messageId":
		c.MessageID = string(value)
	default:
		return false
	}

	return true
}

// writeMessage encodes a message for a consumer. It writes piecewise, because the JSON form can be
// six times as large as the message.
func writeMessage(out *output, id messageID, d *edge.Delivery, m *wire.SingleMessage) {
	var scratch [64]byte
	out.writeText(`{"messageId":`)
	out.writeBase64(id.appendTo(scratch[:0]))
	out.writeText(`,"payload":`)
	out.writeBase64(m.Payload)
	out.writeText(`,"properties":{`)

	for i, p := range m.Properties {
		if i > 0 {
			out.writeText(",")
		}

		out.writeString(p.Key)
		out.writeText(":")
		out.writeString(p.Value)
	}

	out.writeText(`},"publishTime":`)
	out.writeString([]byte(rest.FormatMillis(d.Entry.Meta.PublishTime)))
	out.writeText(`,"redeliveryCount":`)
	out.write(strconv.AppendInt(scratch[:0], int64(d.Redelivered), 10))
	if m.EventTime != 0 {
		out.writeText(`,"eventTime":`)
		out.writeString([]byte(rest.FormatMillis(m.EventTime)))
	}

	if m.HasKey {
		out.writeText(`,"key":`)
		out.writeString(m.Key)
	}

	out.writeText("}")
}
