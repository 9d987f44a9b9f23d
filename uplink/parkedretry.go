package uplink

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// DeadLetters returns one page of the dead letters that match q.
func (u *Uplink) DeadLetters(ctx context.Context, q api.DeadLetterQuery) (api.DeadLetterPage, error) {
	return u.deadLetters.DeadLetters(ctx, q)
}

// DeadLetter returns one dead letter. topicName may be empty if only one topic has the ID.
func (u *Uplink) DeadLetter(ctx context.Context, topicName, id string) (api.DeadLetter, error) {
	return u.deadLetters.DeadLetter(ctx, topicName, id)
}

// RetryDeadLetter sends a parked message again to where it was to go, and takes it off the
// parking topic when it has arrived. Each has a producer name of its own, made of its
// place: under a shared one the cloud would drop a lower index behind a higher one without a word, and a
// second try of one that had arrived is known as such. With an error it stays; hopeless
// tells that others would fare no better now.
func (u *Uplink) RetryDeadLetter(ctx context.Context, topicName, id string) (target string, hopeless bool, err error) {
	err = u.attended(ctx, func(ctx context.Context) error {
		return u.deadLetters.retryDeadLetter(ctx, topicName, id, func(e *parkedEntry) (err error) {
			if target = e.marks["target"]; e.down() {
				return u.down.landParked(ctx, e)
			}
			hopeless, err = u.sendParked(ctx, e)
			return err
		})
	})
	return target, hopeless, err
}

// DropDeadLetters takes messages off the parking topic for good; at most MaxParkedPage.
func (u *Uplink) DropDeadLetters(ctx context.Context, topicName string, ids []string) error {
	if len(ids) > api.MaxDeadLetterPage {
		return refuse("%d messages at once: %d are possible", len(ids), api.MaxDeadLetterPage)
	}
	return u.attended(ctx, func(ctx context.Context) error { return u.deadLetters.dropDeadLetters(ctx, topicName, ids) })
}

// attended runs what a person asked for as the uplink's own, for which Close waits: one at
// a time, until it is done, given up, or the uplink stops.
func (u *Uplink) attended(ctx context.Context, do func(context.Context) error) error {
	select {
	case u.retrying <- struct{}{}:
		defer func() { <-u.retrying }()
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.run, cancel)()
	done := make(chan error, 1)
	u.mu.Lock()
	ended := u.ended || u.ending()
	if !ended {
		u.wg.Go(func() { done <- do(ctx) })
	}
	u.mu.Unlock()
	if ended {
		return refuse("the uplink is stopping")
	}
	return <-done
}

// sendParked sends a message to the cloud and waits for its receipt.
func (u *Uplink) sendParked(ctx context.Context, e *parkedEntry) (hopeless bool, err error) {
	route := e.marks["route"]
	if since := u.pausedSince(route); since != nil {
		return false, refuse("the uplink, or its route %s, is paused: wayside uplink resume ends that", route)
	}
	if _, err := edge.ParseTopicName(e.marks["target"]); err != nil {
		return false, refuse("its target is no topic: %v", err)
	}
	m, how, err := u.outgoingParked(ctx, e)
	if err != nil {
		return false, err
	}
	if r := u.table.Load().named(route); r != nil && how.compression == "" {
		how.compression = codec(r.Compression)
	}
	return u.sendAlone(ctx, e.marks["target"], e.retryName(u.o.EdgeID), how, m, 1)
}

// sendAlone sends one message by a producer of its own, to a topic of so many partitions at
// most, and waits for its receipt.
func (u *Uplink) sendAlone(ctx context.Context, topicName, producer string, how encoding, m *parcel, most int) (hopeless bool, err error) {
	size := m.payloadSize() + perMessage
	for key, value := range m.Properties {
		size += len(key) + len(value)
	}
	if delay := pace(u.limiter, size, time.Now()); delay > 0 && !wait(ctx, delay) {
		return true, refuse("the rate limit does not let it go in time")
	}
	events := make(chan sendResult, 8)
	post := func(happened sendResult) {
		select {
		case events <- happened:
		default: // one that is told is enough
		}
	}
	began := time.Now()
	s, err := u.link.openSession(u.run, sessionOptions{Topic: topicName, Name: producer, BatchSize: 1, MaxPending: 1, Encoding: how}, post)
	if err != nil {
		return u.parkedFailed(err, began)
	}
	defer s.close()
	u.link.gate.passed()
	if n := s.partitions(); n > most {
		return false, refuse("the cloud topic has %d partitions", n)
	}
	s.send(ctx, uint64(m.SequenceID), size, 1, m)
	if m.DeliverAt.IsZero() { // else it is not batched
		s.flush()
	}
	return u.awaitParked(ctx, began, size, events)
}

// awaitParked waits for the receipt. A duplicate is one that an earlier try had brought.
func (u *Uplink) awaitParked(ctx context.Context, began time.Time, size int, events <-chan sendResult) (hopeless bool, err error) {
	w := watchdog{timeout: u.o.ReceiptTimeout, since: time.Now()}
	t := time.NewTimer(time.Until(w.due(size)))
	defer t.Stop()
	why := "the cloud has not answered in time"
	select {
	case e := <-events:
		refusal, refused := errors.AsType[*sendError](e.Err)
		switch {
		case refused:
			return false, refuse("the cloud refused it with %v: %s", refusal.code, refusal.message)
		case !e.Disconnected && e.Err == nil:
			return false, nil
		case !e.Disconnected:
			return u.parkedFailed(e.Err, began)
		}
		why = "the connection to the cloud has ended"
	case <-t.C:
	case <-ctx.Done():
	}
	return true, refuse("%s: it stays, and another try does not double it where the cloud deduplicates", why)
}

// parkedFailed says in plain words why it was not taken, and whether that concerns the link.
func (u *Uplink) parkedFailed(err error, began time.Time) (hopeless bool, refusal error) {
	reason, denied := u.link.why(err, began)
	return denied || classify(err) == unreachable, refuse("%s", reason)
}

// outgoingParked returns a dead letter as it was to be sent, and the encoding that it needs.
func (u *Uplink) outgoingParked(ctx context.Context, e *parkedEntry) (out *parcel, how encoding, err error) {
	index, err := strconv.ParseInt(e.marks["index"], 10, 64)
	if err != nil || index < 0 {
		return nil, how, refuse("its index cannot be read: %q", e.marks["index"])
	}
	m := message{payload: e.payload, null: e.meta.GetNullValue(), format: storedFormat(&e.meta)}
	codec, size := e.meta.GetCompression(), e.meta.GetUncompressedSize()
	switch {
	case codec != 0 && int64(size) > int64(u.o.MaxUncompressedSize):
		return nil, how, refuse("its uncompressed size of %d bytes exceeds a quarter of limits.memory; raise that setting", size)
	case m.encrypted():
		how = encryptedEncoding(m.format)
	case codec != 0:
		it, err := u.unpacker.Iterate(&wire.Message{Payload: e.payload, Compression: codec, UncompressedSize: size}, u.o.MaxUncompressedSize)
		if err != nil {
			return nil, how, refuse("it cannot be decoded: %v", err)
		}
		m.payload, how.compression = it.Payload, codecZstd
	}
	out = &parcel{
		Key: e.meta.GetPartitionKey(), OrderingKey: string(e.meta.OrderingKey), ReplicationClusters: e.meta.ReplicateTo,
		Properties: e.properties(false), SequenceID: index, DeliverAt: single(),
	}
	out.setPayload(m.payload, m.null, m.passthroughFormat())
	if at := e.meta.GetEventTime(); at > 0 {
		out.EventTime = time.UnixMilli(tellable(int64(at)))
	}
	if version := e.marks["schema"]; version != "" {
		source, err := edge.ParseTopicName(e.marks["topic"])
		if err != nil {
			return nil, how, refuse("its source is no topic: %v", err)
		}
		raw, _ := hex.DecodeString(version) // of the wrong length if it is none
		base, _ := source.Partition()
		s := schemas{run: ctx, registry: u.broker.Schemas(), base: base}
		made, err := s.look(raw)
		if err != nil {
			return nil, how, refuse("its schema cannot be found any more: %v", err)
		}
		out.Schema = made.object
	}
	// A batch of one keeps the schema version, unless the message is marked as having lost it.
	keepsVersion := out.Schema != nil && !strings.Contains(out.Properties[alteredProperty], AlteredSchemaVersion.String())
	if keepsVersion || e.meta.NumMessagesInBatch != nil {
		out.DeliverAt = time.Time{}
	}
	if codec == pulsarpb.CompressionType_ZSTD && !m.encrypted() && size > precompressAbove && !out.DeliverAt.IsZero() {
		m.payload, m.precompressed, how.precompressed = e.payload, true, true
		out.setPayload(m.payload, m.null, m.passthroughFormat())
	}
	if text := e.marks["deliver"]; text != "" {
		at, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return nil, how, refuse("its time of delivery cannot be read: %q", text)
		}
		out.DeliverAt = time.UnixMilli(tellable(at))
	}
	return out, how, nil
}
