package http

import (
	"bytes"
	"context"
	"encoding/binary"
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/memory"
	"wayside/wire"
)

// Pulsar's codes for the result of one message.
const (
	codeStored = 0
	codeFailed = 2
)

// jsonResponse is the response of the REST producer: Pulsar's ProducerAcks.
type jsonResponse struct {
	Results       []jsonResult `json:"messagePublishResults"`
	SchemaVersion int64        `json:"schemaVersion"`
}

// jsonResult is Pulsar's ProducerAck.
type jsonResult struct {
	ErrorMessage  string `json:"errorMsg,omitempty"`
	MessageID     string `json:"messageId"`
	ErrorCode     int    `json:"errorCode"`
	SchemaVersion int64  `json:"schemaVersion"` // always 0, as in Pulsar
}

// publishJSON serves Pulsar's REST producer, as described on the page "Pulsar REST" of its
// documentation. The topic must exist.
//
// Deviations from Pulsar 4.0.7:
//   - A payload that does not fit its schema fails the request. Pulsar stores an empty message.
//   - If no message was stored, the status is an error. Pulsar answers 200 with error codes.
//   - A message with a key goes to the partition of that key. Pulsar ignores keys.
//   - Entries have their schema version. Pulsar omits it.
//   - Topics with deduplication work. Pulsar fails every message.
func (s *Service) publishJSON(r *request) (any, error) {
	partitions, err := s.resolveTopic(r)
	if err != nil {
		return nil, err
	}

	if r.ContentLength > s.bodies.maxCopied {
		return nil, rest.Errorf(http.StatusRequestEntityTooLarge,
			"Body is larger than %d bytes: send fewer messages, or use /publish", s.bodies.maxCopied)
	}

	if err := s.broker.StorageFailure(); err != nil {
		return nil, err
	}

	body, lease, err := s.bodies.read(r, nil, decodedBytes)
	if err != nil {
		return nil, err
	}

	defer func() { lease.Release() }() // what the entries have not taken

	ctx, cancel := context.WithTimeout(r.ctx, s.opts.Timeout)
	defer cancel()

	b, err := s.decodeBatch(ctx, r.topic, body)
	if err != nil {
		return nil, err
	}

	producers := map[edge.TopicName]*producer{}
	defer func() {
		for _, p := range producers {
			p.close()
		}
	}()

	// All producers are added first, so that a refusal leaves the whole request unpublished.
	response := jsonResponse{}
	targets := make([]*producer, len(b.messages))
	for i, m := range b.messages {
		to := route(r.topic, partitions, m.meta.PartitionKey, b.deduplicatedName(), i)
		if producers[to] == nil {
			p, err := s.addProducer(ctx, r, to, b.deduplicatedName(), &b.schema)
			if err != nil {
				return nil, err
			}

			producers[to] = p
			response.SchemaVersion = p.core.SchemaVersion()
		}

		targets[i] = producers[to]
	}

	outcomes, err := b.publish(targets, &lease)
	if err != nil {
		return nil, err
	}

	response.Results, err = s.awaitAll(ctx, outcomes)
	for _, result := range response.Results {
		if result.ErrorCode == codeStored {
			r.stored++
		}
	}

	return response, err
}

// resolveTopic applies the partition in the path to r.topic, and returns the number of partitions
// of the result, which must exist.
func (s *Service) resolveTopic(r *request) (partitions int, err error) {
	if text := r.PathValue("partition"); text != "" {
		n, err := strconv.ParseUint(text, 10, 31)
		if _, index := r.topic.Partition(); err != nil || index >= 0 {
			return 0, badRequest("The path must end in a partitioned topic, /partitions/ and the index of a partition")
		}

		r.topic = r.topic.WithPartition(int(n))
	}

	partitions, exists, err := s.broker.Describe(r.topic)
	if err == nil && !exists {
		err = rest.Errorf(http.StatusNotFound, "Topic %s not found: create it, or use /publish", r.topic)
	}

	return partitions, err
}

// decodedBytes estimates the memory that a body needs until its messages are stored: itself, its
// payloads, their entries, and the structures of messages and properties.
func decodedBytes(body []byte) int64 {
	const messageBytes, propertyBytes = 2 * entryOverhead, 160
	messages := min(bytes.Count(body, []byte("{")), maxMessages)
	properties := min(bytes.Count(body, []byte(":")), maxListItems)
	return int64(3*len(body) + messages*messageBytes + properties*propertyBytes)
}

// publish publishes each message with the producer of the same index. The entries take their memory
// from lease. After an error, nothing is published.
func (b *batch) publish(producers []*producer, lease *memory.Lease) ([]*outcome, error) {
	entries := make([][]byte, len(b.messages))
	for i, m := range b.messages {
		m.meta.SchemaVersion = binary.BigEndian.AppendUint64(nil, uint64(producers[i].core.SchemaVersion()))
		var err error
		if entries[i], err = wire.Build(m.meta, m.payload); err != nil {
			return nil, err
		}
	}

	outcomes := make([]*outcome, len(entries))
	for i, entry := range entries {
		outcomes[i] = producers[i].publish(entry, lease.Split(int64(len(entry))+entryOverhead))
	}

	return outcomes, nil
}

// awaitAll returns the result of each message, or the first error if all have failed.
func (s *Service) awaitAll(ctx context.Context, outcomes []*outcome) ([]jsonResult, error) {
	results := make([]jsonResult, len(outcomes))
	var errs []error
	for i, o := range outcomes {
		id, err := s.await(ctx, o)
		results[i] = jsonResult{MessageID: id, ErrorCode: codeStored}
		if err != nil {
			_, partition := o.topic.Partition() // Pulsar's messageId of a failed message
			results[i] = jsonResult{
				MessageID:    strconv.Itoa(partition),
				ErrorCode:    codeFailed,
				ErrorMessage: rest.Reason(explain(err, o.topic)),
			}
			errs = append(errs, err)
		}
	}

	if len(errs) == 0 {
		return results, nil
	}

	if len(errs) == len(outcomes) {
		return nil, errs[0]
	}

	s.stats.Update(func(total *Status) { total.Failures++ })

	return results, nil
}
