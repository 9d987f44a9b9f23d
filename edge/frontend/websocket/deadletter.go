package websocket

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// deadLetterRetry is the time until a message that could not be dead-lettered is tried again.
const deadLetterRetry = 5 * time.Second

// deadLetter moves the current message of e to the dead letter topic. The message is acknowledged
// only when its copy is durable.
func (co *consumer) deadLetter(e *openEntry) {
	err := co.publishDeadLetter(e)
	if err == nil {
		co.conn.srv.stats.Update(func(total *Status) { total.DeadLettered++ })
		co.ack(e.source, e.id())
		return
	}

	co.deadLetters.close()
	co.nack(e.id(), deadLetterRetry)
	if co.conn.ctx.Err() == nil && !errors.Is(err, edge.ErrClosed) { // the topic was unloaded
		co.conn.warn("failed to dead-letter a message of a WebSocket consumer; retrying",
			"topic", e.source.topic.String(), "subscription", co.opts.Name,
			"dead_letter_topic", co.deadLetters.topic.String(), "err", err)
	}
}

func (co *consumer) publishDeadLetter(e *openEntry) error {
	ctx := co.conn.ctx
	m := &e.messages.Message
	if len(co.deadLetters.targets) == 0 {
		if err := co.deadLetters.open(); err != nil {
			return err
		}
	}

	s := &send{}
	s.refs.Store(1)
	defer s.unref()

	size := sendOverhead + len(m.Payload) + 2*(len(m.Key)+len(m.OrderingKey))
	for _, p := range m.Properties {
		size += propertyBytes + 2*(len(p.Key)+len(p.Value))
	}

	err := co.conn.srv.broker.Memory().Extend(ctx, memory.PoolPublish, &s.lease, int64(size))
	if err == nil {
		s.target, s.message, err = co.deadLetters.prepare(co.deadLetterMetadata(e), m.Payload)
	}

	if err == nil {
		err = s.target.core.WaitMayRead(ctx)
	}

	if err != nil {
		return err
	}

	s.publish()

	select {
	case <-s.done:
		return s.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// deadLetterMetadata returns the metadata that the Java client gives a dead letter.
func (co *consumer) deadLetterMetadata(e *openEntry) *pulsarpb.MessageMetadata {
	m := &e.messages.Message
	id := e.id()
	meta := &pulsarpb.MessageMetadata{PublishTime: new(uint64(co.conn.srv.broker.Options().Clock().UnixMilli()))}
	if m.HasKey {
		meta.PartitionKey = new(string(m.Key))
		meta.PartitionKeyB64Encoded = new(m.KeyB64)
	}

	if m.HasOrderingKey {
		meta.OrderingKey = m.OrderingKey
	}

	if m.EventTime != 0 {
		meta.EventTime = new(uint64(m.EventTime))
	}

	if m.NullValue {
		meta.NullValue = new(true)
	}

	origin := fmt.Sprintf("%s:%d", id.position, id.partition)
	if id.index >= 0 {
		origin += fmt.Sprint(":", id.index)
	}

	all := map[string]string{
		"REAL_TOPIC": e.source.topic.String(), "REAL_SUBSCRIPTION": co.opts.Name,
		"ORIGIN_MESSAGE_ID": origin, "ORIGIN_MESSAGE_IDY_TIME": origin, // the second is a deprecated spelling
	}
	for _, p := range m.Properties {
		all[string(p.Key)] = string(p.Value)
	}

	for _, key := range slices.Sorted(maps.Keys(all)) {
		meta.Properties = append(meta.Properties, &pulsarpb.KeyValue{Key: &key, Value: new(all[key])})
	}

	return meta
}
