package uplink

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// RetryDeadLetter sends a parked message again to where it was to go, and takes it off the
// parking topic when it has arrived. Each has a producer name of its own, made of its
// place: under a shared one the cloud would drop a lower index behind a higher one without a word, and a
// second try of one that had arrived is known as such. With an error it stays; hopeless
// tells that others would fare no better now.
func (u *Uplink) RetryDeadLetter(ctx context.Context, topic, id string) (target string, hopeless bool, err error) {
	err = u.attended(ctx, func(ctx context.Context) error {
		e, err := u.takeParked(ctx, topic, id)
		if err != nil {
			return err
		}
		if why := e.fixed(); why != "" {
			return refuse("%s and was parked as it is: it cannot be sent again", why)
		}
		target = e.marks["target"]
		seat, err := takeParkedSeat(ctx, e.topic)
		if err != nil {
			return err
		}
		defer seat.Close()
		if e.down() {
			err = u.landParked(ctx, e)
		} else {
			hopeless, err = u.sendParked(ctx, e)
		}
		if err != nil {
			return err
		}
		u.o.Logger.Info("a parked message was sent again", "id", id, "on", e.topic.Name().String(), "target", target)
		return settleParked(ctx, seat, e.at)
	})
	return target, hopeless, err
}

// DropDeadLetters takes messages off the parking topic for good; at most MaxParkedPage.
func (u *Uplink) DropDeadLetters(ctx context.Context, topic string, ids []string) error {
	if len(ids) > api.MaxDeadLetterPage {
		return refuse("%d messages at once: %d are possible", len(ids), api.MaxDeadLetterPage)
	}
	return u.attended(ctx, func(ctx context.Context) error {
		found := map[*broker.Topic][]edge.Position{}
		for _, id := range ids { // all of them, or none
			at, err := parsePosition(id)
			if err != nil {
				return err
			}
			t, err := u.findParked(ctx, topic, at)
			if err != nil {
				return err
			}
			found[t] = append(found[t], at)
		}
		for t, at := range found {
			seat, err := takeParkedSeat(ctx, t)
			if err != nil {
				return err
			}
			err = settleParked(ctx, seat, at...)
			seat.Close()
			if err != nil {
				return err
			}
			u.o.Logger.Warn("parked messages were dropped by hand", "on", t.Name().String(), "messages", len(at))
		}
		return nil
	})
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

// takeParkedSeat joins the reserved subscription. Whoever reads it alone keeps others out.
func takeParkedSeat(ctx context.Context, t *broker.Topic) (*broker.Consumer, error) {
	c, err := t.Subscribe(ctx, edge.SubscribeOptions{
		Name: parkedSubscription, Type: edge.Shared, Durable: true, Consumer: "uplink", Epoch: -1, Own: true,
	}, inproc.Discard{}, localPeer)
	var busy *edge.InUseError
	if errors.As(err, &busy) || errors.Is(err, edge.ErrConsumerBusy) || errors.Is(err, edge.ErrTypeMismatch) {
		return nil, refuse("a client reads the subscription %s of %s alone: end it first", parkedSubscription, t.Name())
	}
	return c, err
}

func settleParked(ctx context.Context, seat *broker.Consumer, at ...edge.Position) error {
	parts := make([]edge.AckID, 0, len(at))
	for _, p := range at {
		parts = append(parts, edge.AckID{Position: p})
	}
	done := make(chan error, 1)
	seat.Ack(parts, false, func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// retryName is the producer of one parked message, here or in the cloud.
func (u *Uplink) retryName(e *parkedEntry) string {
	return producerName(u.o.EdgeID, e.topic.Name().String(), e.topic.IncarnationID(), "retry."+e.at.String(), 0)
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
		how.compression = r.Compression
	}
	return u.sendAlone(ctx, identity{u.retryName(e), e.marks["target"], 1}, how, m, 1)
}

// sendAlone sends one message by a producer of its own, to a topic of so many partitions at
// most, and waits for its receipt.
func (u *Uplink) sendAlone(ctx context.Context, by identity, how encoding, m *parcel, most uint32) (hopeless bool, err error) {
	size := len(m.Payload) + perMessage
	for key, value := range m.Properties {
		size += len(key) + len(value)
	}
	if m.ciphertext != nil {
		size += len(m.ciphertext.payload) - len(m.Payload)
	}
	if !within(ctx, pace(u.limiter, size, time.Now())) {
		return true, refuse("the rate limit does not let it go in time")
	}
	events := make(chan event, 8)
	post := func(happened event) {
		select {
		case events <- happened:
		default: // one that is told is enough
		}
	}
	began := time.Now()
	s, err := openSession(u.run, u.link, by, producerConfig{encoding: how}, 1, post)
	if err != nil {
		return u.parkedFailed(err, began)
	}
	defer s.close(u.wg)
	u.link.gate.passed()
	if n := partitions(s.p); n > most {
		return false, refuse("the cloud topic has %d partitions", n)
	}
	batched := m.DeliverAt.IsZero()
	s.send(ctx, uint64(*m.SequenceID), size, 1, m)
	if batched {
		s.flush()
	}
	return u.awaitParked(ctx, began, size, events)
}

// within waits a while, false if ctx ends before.
func within(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return true
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// awaitParked waits for the receipt. A duplicate is one that an earlier try had brought.
func (u *Uplink) awaitParked(ctx context.Context, began time.Time, size int, events <-chan event) (hopeless bool, err error) {
	w := watchdog{timeout: u.o.ReceiptTimeout, since: time.Now()}
	t := time.NewTimer(time.Until(w.due(size)))
	defer t.Stop()
	why := "the cloud has not answered in time"
	select {
	case e := <-events:
		refusal, refused := errors.AsType[*sendError](e.err)
		switch {
		case refused:
			return false, refuse("the cloud refused it with %v: %s", refusal.code, refusal.message)
		case e.what == sessionAnswer && e.err == nil:
			return false, nil
		case e.what == sessionAnswer:
			return u.parkedFailed(e.err, began)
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
		m.payload, how.compression = it.Payload, CompressionZstd
	}
	out = &parcel{ProducerMessage: pulsar.ProducerMessage{
		Key: e.meta.GetPartitionKey(), OrderingKey: string(e.meta.OrderingKey), ReplicationClusters: e.meta.ReplicateTo,
		Properties: e.properties(false), SequenceID: &index, DeliverAt: single(),
	}}
	out.Payload, out.ciphertext = m.clientPayload()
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
		out.Payload, out.ciphertext = m.clientPayload()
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

// landParked publishes a message that came from the cloud on its local topic.
func (u *Uplink) landParked(ctx context.Context, e *parkedEntry) error {
	to, err := edge.ParseTopicName(e.marks["target"])
	if err != nil {
		return refuse("its target is no topic: %v", err)
	}
	meta := proto.CloneOf(&e.meta)
	meta.Properties = nil
	for key, value := range e.properties(false) {
		meta.Properties = append(meta.Properties, pair(key, value))
	}
	if text := e.marks["schema"]; text != "" {
		if meta.SchemaVersion, err = u.parkedSchema(e, to, text); err != nil {
			return err
		}
	}
	n, err := u.broker.Metadata(ctx, to, true)
	if err != nil {
		return refuse("%v", err)
	}
	if n > 0 {
		to = to.WithPartition(int(wire.Slot([]byte(meta.GetPartitionKey()))) % n)
	}
	name := edge.InternalProducerPrefix + u.retryName(e)
	meta.ProducerName, meta.SequenceId = proto.String(name), proto.Uint64(0)
	if err := u.publishParked(ctx, to, name, meta, e.payload); err != nil {
		return refuse("%v", err)
	}
	return nil
}

func (u *Uplink) publishParked(ctx context.Context, to edge.TopicName, name string, meta *pulsarpb.MessageMetadata, payload []byte) error {
	p, err := u.openLocalProducer(ctx, to, name)
	if err != nil {
		return err
	}
	defer p.Close()
	m, err := downlinkMessage(p, meta, payload, 0)
	if err != nil {
		return err
	}
	_, err = p.Publish(ctx, m)
	return err
}

// parkedSchema asks the cloud again for the schema that a message had there.
func (u *Uplink) parkedSchema(e *parkedEntry, to edge.TopicName, version string) ([]byte, error) {
	raw, err := hex.DecodeString(version)
	if err != nil {
		return nil, refuse("its schema's version cannot be read: %q", version)
	}
	from, err := edge.ParseTopicName(e.marks["topic"])
	if err != nil {
		return nil, refuse("its source is no topic: %v", err)
	}
	s := schemaMapper{up: u, from: from, to: to}
	made, err := s.fetch(raw)
	switch {
	case err != nil:
		return nil, refuse("%v", err)
	case made.refusal != "":
		return nil, refuse("%s", made.refusal)
	}
	return made.version, nil
}
