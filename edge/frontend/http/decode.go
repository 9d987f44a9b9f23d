package http

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"unicode/utf8"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/schema"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Limits of one request to the REST producer.
const (
	maxMessages  = 1000
	maxListItems = 10_000 // properties and replication clusters, of all messages together
)

// restProducer is Pulsar's producer name for a request that gives none.
const restProducer = "RestProducer"

// jsonRequest is Pulsar's ProducerMessages. Lists and maps stay undecoded until they are counted.
type jsonRequest struct {
	ProducerName  text            `json:"producerName"`
	SchemaVersion rest.Int        `json:"schemaVersion"`
	KeySchema     string          `json:"keySchema"`
	ValueSchema   string          `json:"valueSchema"`
	Messages      json.RawMessage `json:"messages"`
}

// jsonMessage is Pulsar's ProducerMessage. Times are in Unix milliseconds.
type jsonMessage struct {
	Payload             *text           `json:"payload"`
	Key                 *text           `json:"key"`
	Properties          json.RawMessage `json:"properties"`
	EventTime           text            `json:"eventTime"`
	SequenceID          rest.Int        `json:"sequenceId"`
	DeliverAt           rest.Int        `json:"deliverAt"`
	DeliverAfter        rest.Int        `json:"deliverAfterMs"`
	ReplicationClusters json.RawMessage `json:"replicationClusters"`
	DisableReplication  bool            `json:"disableReplication"`
}

// text is a string that, as in Pulsar, may also be given as a number or a boolean.
type text string

// UnmarshalJSON rejects arrays and objects. null leaves t unchanged.
func (t *text) UnmarshalJSON(data []byte) error {
	switch data[0] {
	case '"', 'n':
		return json.Unmarshal(data, (*string)(t))
	case '{', '[':
		return errors.New("expected a string, got an object or an array: quote JSON payloads")
	}

	*t = text(data)

	return nil
}

// batch is a decoded request to the REST producer.
type batch struct {
	producerName string
	schema       edge.Schema
	messages     []message
	unsequenced  bool // some message has no positive sequence ID
	listItems    int
}

type message struct {
	meta    *pulsarpb.MessageMetadata
	payload []byte
}

// deduplicatedName returns the producer name if the messages are subject to deduplication, or "".
// Sequence ID 0 does not count, because Pulsar's classes send it when none is set.
func (b *batch) deduplicatedName() string {
	if b.unsequenced {
		return ""
	}

	return b.producerName
}

// decodeBatch decodes a request for the given topic, and encodes its payloads with their schema.
func (s *Service) decodeBatch(ctx context.Context, name edge.TopicName, body []byte) (*batch, error) {
	select {
	case s.decoding <- struct{}{}:
	case <-ctx.Done():
		return nil, errBusy
	}

	defer func() { <-s.decoding }()

	if !utf8.Valid(body) { // encoding/json would replace the bytes silently
		return nil, badRequest("Body is not valid UTF-8")
	}

	req := jsonRequest{SchemaVersion: -1}
	if err := json.Unmarshal(body, &req); err != nil {
		return nil, rest.InvalidBody(err)
	}

	if !bytes.HasPrefix(req.Messages, []byte("[")) {
		return nil, badRequest(`Body needs a list of messages, as in {"messages": [{"payload": "hello"}]}`)
	}

	if len(req.ProducerName) > maxProducerName {
		return nil, badRequest("producerName is longer than %d bytes", maxProducerName)
	}

	b := &batch{producerName: string(req.ProducerName)}
	var err error
	if b.schema, err = s.requestSchema(ctx, name, &req); err != nil {
		return nil, err
	}

	encoder, err := schema.NewTextEncoder(&b.schema)
	if err != nil {
		return nil, err
	}

	now := s.opts.Clock().UnixMilli()
	err = eachItem(req.Messages, '[', func(_ string, m jsonMessage) error {
		if len(b.messages) == maxMessages {
			return rest.Errorf(http.StatusRequestEntityTooLarge, "Body has more than %d messages", maxMessages)
		}

		decoded, err := b.decodeMessage(&m, encoder, now)
		if err != nil {
			return err
		}

		header, err := wire.Build(decoded.meta, nil)
		if err == nil {
			err = s.checkSize(name, int64(len(header)), int64(len(decoded.payload)))
		}

		if err == nil {
			b.messages = append(b.messages, decoded)
		}

		return err
	})
	if err != nil && !errors.As(err, new(*rest.Error)) {
		err = badRequest("Message %d is invalid, and nothing was stored: %.300s", len(b.messages), err)
	}

	return b, err
}

// decodeMessage converts one message, which is published at now.
func (b *batch) decodeMessage(m *jsonMessage, encoder *schema.TextEncoder, now int64) (out message, err error) {
	switch {
	case m.Payload == nil:
		return out, errors.New("payload is missing")
	case min(m.SequenceID, m.DeliverAt, m.DeliverAfter) < 0 || int64(m.DeliverAfter) > math.MaxInt64-now:
		return out, errors.New("sequenceId, deliverAt or deliverAfterMs is out of range")
	}

	if out.payload, err = encoder.Value(string(*m.Payload)); err != nil {
		return out, fmt.Errorf("payload: %w", err)
	}

	b.unsequenced = b.unsequenced || m.SequenceID == 0
	meta := &pulsarpb.MessageMetadata{
		ProducerName: new(cmp.Or(b.producerName, restProducer)), SequenceId: new(uint64(m.SequenceID)),
		PublishTime: new(uint64(now)), UncompressedSize: new(uint32(len(out.payload))),
		SchemaVersion: make([]byte, 8), // set once the schema is registered
	}
	out.meta = meta
	if m.Key != nil {
		meta.PartitionKey = (*string)(m.Key)
		meta.PartitionKeyB64Encoded = new(encoder.HasKey())
		if encoder.HasKey() {
			key, err := encoder.Key(string(*m.Key))
			if err != nil {
				return out, fmt.Errorf("key: %w", err)
			}

			meta.PartitionKey = new(base64.StdEncoding.EncodeToString(key))
		}
	}

	if m.EventTime != "" {
		if meta.EventTime, err = parseNumber("eventTime", string(m.EventTime)); err != nil {
			return out, err
		}
	}

	if m.DeliverAt > 0 {
		meta.DeliverAtTime = new(int64(m.DeliverAt))
	} else if m.DeliverAfter > 0 {
		meta.DeliverAtTime = new(now + int64(m.DeliverAfter))
	}

	return out, b.decodeLists(m, meta)
}

// decodeLists sets the properties and the replication clusters of m in meta.
func (b *batch) decodeLists(m *jsonMessage, meta *pulsarpb.MessageMetadata) error {
	count := func() error {
		b.listItems++
		if b.listItems > maxListItems {
			return rest.Errorf(http.StatusRequestEntityTooLarge, "Body has more than %d properties", maxListItems)
		}

		return nil
	}
	err := eachItem(m.Properties, '{', func(name string, value text) error {
		meta.Properties = append(meta.Properties, &pulsarpb.KeyValue{Key: &name, Value: (*string)(&value)})
		return count()
	})
	if err != nil {
		return fmt.Errorf("properties: %w", err)
	}

	if m.DisableReplication {
		meta.ReplicateTo = []string{"__local__"}
		return nil
	}

	err = eachItem(m.ReplicationClusters, '[', func(_, cluster string) error {
		meta.ReplicateTo = append(meta.ReplicateTo, cluster)
		return count()
	})
	if err != nil {
		return fmt.Errorf("replicationClusters: %w", err)
	}

	return nil
}

// eachItem decodes the items of a JSON array or object one at a time, and stops at the first error.
// open is the expected bracket. name is "" in an array. data may be empty or null.
func eachItem[T any](data json.RawMessage, open json.Delim, visit func(name string, item T) error) error {
	if len(data) == 0 || string(data) == "null" {
		return nil
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	if token, err := decoder.Token(); err != nil || token != open {
		return fmt.Errorf("expected a value that starts with %s", open)
	}

	for decoder.More() {
		var name string
		if open == '{' {
			token, err := decoder.Token()
			if err != nil {
				return err
			}

			name, _ = token.(string)
		}

		var item T
		if err := decoder.Decode(&item); err != nil {
			return err
		}

		if err := visit(name, item); err != nil {
			return err
		}
	}

	return nil
}

// requestSchema returns the schema that a request selects: a stored version, its own, or STRING.
func (s *Service) requestSchema(ctx context.Context, name edge.TopicName, req *jsonRequest) (edge.Schema, error) {
	if req.SchemaVersion >= 0 {
		stored, _, err := s.broker.Schemas().GetLive(ctx, name, int64(req.SchemaVersion))
		return stored, err
	}

	value, err := parseSchema("valueSchema",
		cmp.Or(req.ValueSchema, `{"name":"String","type":"STRING","properties":{"__charset":"UTF-8"}}`))
	if err == nil && req.KeySchema != "" {
		var key edge.Schema
		key, err = parseSchema("keySchema", req.KeySchema)
		value = schema.JoinKeyValue(&key, &value)
	}

	base, _ := name.Partition()
	value.Name = base.NamespaceName() + "/" + base.Local

	return value, err
}

// parseSchema decodes the JSON form of Pulsar's SchemaInfo, whose definition is in Base64.
func parseSchema(field, encoded string) (edge.Schema, error) {
	if len(encoded) > 2*edge.MaxSchemaBytes {
		return edge.Schema{}, badRequest("%s is larger than %d bytes", field, 2*edge.MaxSchemaBytes)
	}

	var info struct {
		Name, Type string
		Schema     []byte
		Properties map[string]string
	}
	if err := json.Unmarshal([]byte(encoded), &info); err != nil {
		return edge.Schema{}, badRequest(`%s must have the form {"type": TYPE, "schema": BASE64, "properties": {}}: %v`,
			field, err)
	}

	number, ok := edge.SchemaTypeNumber(info.Type)
	if !ok {
		return edge.Schema{}, badRequest("%s has the unknown type %.40q", field, info.Type)
	}

	return edge.Schema{
		Name:       cmp.Or(info.Name, info.Type),
		Type:       number,
		Data:       info.Schema,
		Properties: info.Properties,
	}, nil
}
