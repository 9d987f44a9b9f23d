package uplink

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/topic"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Bounds of a page: messages, entries that are looked at for it, and bytes of these.
const (
	parkedLooks   = 5000
	parkedBytes   = 32 << 20
	entryOverhead = 64   // bytes counted for each entry beside its payload
	maxExcerpt    = 1024 // bytes of a payload that are shown
)

// deadLetterQueue gives access to the dead letters on all dead letter topics of a broker.
type deadLetterQueue struct {
	broker         *broker.Broker
	isTopic        func(edge.TopicName) bool
	maxMessageSize int
	log            *slog.Logger
}

// newDeadLetterQueue returns the queue of b. isTopic reports whether a topic is configured as a
// dead letter topic; topics with the default name always count.
func newDeadLetterQueue(b *broker.Broker, isTopic func(edge.TopicName) bool, maxMessageSize int, log *slog.Logger) *deadLetterQueue {
	return &deadLetterQueue{broker: b, isTopic: isTopic, maxMessageSize: maxMessageSize, log: log}
}

// parkedEntry is what is parked, opened.
type parkedEntry struct {
	topic   *topic.Topic
	at      edge.Position
	meta    pulsarpb.MessageMetadata
	payload []byte
	marks   map[string]string // properties that tell why it is parked, without their prefix
}

// parkingTopics are those that exist, in order.
func (u *deadLetterQueue) parkingTopics() (all []edge.TopicName) {
	for _, name := range u.broker.Names("") {
		base, _ := name.Partition()
		if name.IsPersistent() && (base.Local == parkedSubscription || u.isTopic(name)) {
			all = append(all, name)
		}
	}
	slices.SortFunc(all, func(a, b edge.TopicName) int { return cmp.Compare(a.String(), b.String()) })
	return all
}

// DeadLetters lists what is set aside, a page at a time.
func (u *deadLetterQueue) DeadLetters(ctx context.Context, q api.DeadLetterQuery) (page api.DeadLetterPage, err error) {
	page.Messages = []api.DeadLetter{}
	topics := u.parkingTopics()
	at, from := edge.TopicName{}, edge.Position{}
	if q.From != "" {
		if from, err = parsePosition(q.From); err != nil {
			return page, err
		}
	}
	switch {
	case q.Topic != "":
		only, err := edge.ParseTopicName(q.Topic)
		if err != nil {
			return page, refuse("%s is no topic: %v", q.Topic, err)
		}
		topics, at = []edge.TopicName{only}, only
	case q.At != "":
		if at, err = edge.ParseTopicName(q.At); err != nil {
			return page, refuse("%s is no topic: %v", q.At, err)
		}
	case q.From != "":
		t, err := u.findParked(ctx, "", from)
		if err != nil {
			return page, err
		}
		at = t.Name()
	}
	l := lister{u: u, q: &q, page: &page, most: min(max(q.Limit, 1), api.MaxDeadLetterPage)}
	for _, name := range topics {
		if name.String() < at.String() {
			continue
		}
		start := edge.Earliest
		if name == at && q.From != "" {
			start = from
		}
		if err := l.topic(ctx, name, start); err != nil || page.Next != "" {
			return page, err
		}
	}
	return page, nil
}

// lister makes one page.
type lister struct {
	u     *deadLetterQueue
	q     *api.DeadLetterQuery
	page  *api.DeadLetterPage
	most  int
	looks int
	bytes int
}

// topic lists one parking topic until the page is full.
func (l *lister) topic(ctx context.Context, name edge.TopicName, from edge.Position) error {
	t, err := l.u.broker.Open(ctx, name, false)
	if errors.Is(err, edge.ErrTopicNotFound) && l.q.Topic == "" {
		return nil // gone meanwhile
	}
	if err != nil {
		return err
	}
	for {
		ids, err := t.Unacked(ctx, parkedSubscription, from, l.most)
		if errors.Is(err, edge.ErrSubscriptionNotFound) && l.q.Topic == "" {
			return nil // nothing was ever parked on it
		}
		if err != nil || len(ids) == 0 {
			return err
		}
		for _, id := range ids {
			if len(l.page.Messages) >= l.most || l.looks >= parkedLooks || l.bytes >= parkedBytes {
				l.page.NextTopic, l.page.Next = name.String(), id.String()
				return nil
			}
			e, err := l.u.openParked(ctx, t, id)
			if errors.Is(err, edge.ErrMessageNotFound) {
				continue // trimmed meanwhile, or damaged
			}
			if err != nil {
				return err
			}
			l.looks++
			l.bytes += len(e.payload) + entryOverhead
			if m := e.message(); strings.Contains(m.Reason, l.q.Reason) {
				l.page.Messages = append(l.page.Messages, m)
			}
		}
		from = ids[len(ids)-1].Next()
	}
}

// DeadLetter shows one message. topic may be empty if the id is on one topic only.
func (u *deadLetterQueue) DeadLetter(ctx context.Context, topic, id string) (api.DeadLetter, error) {
	e, err := u.takeParked(ctx, topic, id)
	if err != nil {
		return api.DeadLetter{}, err
	}
	m, prefix := e.message(), e.payload[:min(len(e.payload), maxExcerpt)]
	m.Key, m.Properties, m.Shown = e.meta.GetPartitionKey(), e.properties(true), len(prefix)
	m.Payload, m.Hex = excerpt(prefix)
	return m, nil
}

// takeParked finds and opens what is parked under an id.
func (u *deadLetterQueue) takeParked(ctx context.Context, topic, id string) (*parkedEntry, error) {
	at, err := parsePosition(id)
	if err != nil {
		return nil, err
	}
	t, err := u.findParked(ctx, topic, at)
	if err != nil {
		return nil, err
	}
	return u.openParked(ctx, t, at)
}

// findParked finds the topic on which an entry is parked and not settled yet.
func (u *deadLetterQueue) findParked(ctx context.Context, topic string, at edge.Position) (found *topic.Topic, err error) {
	topics := u.parkingTopics()
	if topic != "" {
		name, err := edge.ParseTopicName(topic)
		if err != nil {
			return nil, refuse("%s is no topic: %v", topic, err)
		}
		topics = []edge.TopicName{name}
	}
	for _, name := range topics {
		t, err := u.broker.Open(ctx, name, false)
		if err != nil {
			return nil, err
		}
		ids, err := t.Unacked(ctx, parkedSubscription, at, 1)
		if errors.Is(err, edge.ErrSubscriptionNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if len(ids) == 0 || ids[0] != at {
			continue
		}
		if found != nil {
			return nil, refuse("%s is parked on %s and on %s: name one of them with --topic", at, found.Name(), name)
		}
		found = t
	}
	if found == nil {
		return nil, refuse("no message %s is parked: wayside uplink dlq list shows those that are", at)
	}
	return found, nil
}

func parsePosition(id string) (p edge.Position, err error) {
	ledger, entry, ok := strings.Cut(id, ":")
	if ok {
		if p.Ledger, err = strconv.ParseInt(ledger, 10, 64); err == nil {
			p.Entry, err = strconv.ParseInt(entry, 10, 64)
		}
	}
	if !ok || err != nil || p.Ledger < 0 || p.Entry < 0 {
		return p, refuse("%q is no id of a parked message: they are ledger:entry", id)
	}
	return p, nil
}

func (u *deadLetterQueue) openParked(ctx context.Context, t *topic.Topic, at edge.Position) (*parkedEntry, error) {
	stored, err := t.Entry(ctx, at)
	if err != nil {
		return nil, err
	}
	e := &parkedEntry{topic: t, at: at, marks: map[string]string{}}
	m, err := wire.ParseMessage(stored.Data)
	if err == nil && m.ListItems > 2*wire.MaxListItems { // a dead letter has more properties than its original
		err = wire.ErrTooLarge
	}
	if err == nil {
		err = proto.Unmarshal(m.Metadata, &e.meta)
	}
	if err != nil { // somebody else's
		e.payload, e.marks["whole"] = stored.Data, "true"
		e.marks["reason"] = "cannot be read: " + err.Error()
		return e, nil
	}
	e.payload = m.Payload
	if m.Batch && m.NumMessages == 1 && m.EncryptionKeys == 0 {
		e.openBatch(&m, u.maxMessageSize)
	}
	for _, p := range e.meta.Properties {
		if name, ok := strings.CutPrefix(p.GetKey(), parkedPrefix); ok {
			e.marks[name] = p.GetValue() // ours are the last ones
		}
	}
	return e, nil
}

// openBatch takes the message out of a batch of one, in which clients put what they publish.
func (e *parkedEntry) openBatch(m *wire.Message, limit int) {
	var unpacker wire.Unpacker
	defer unpacker.Close()
	_ = unpacker.Open(m, limit, func(s wire.Single) error { // else it stays a batch
		e.payload = append([]byte(nil), s.Payload...)
		meta := pulsarpb.MessageMetadata{ProducerName: e.meta.ProducerName, SequenceId: e.meta.SequenceId, PublishTime: e.meta.PublishTime}
		for _, p := range s.Properties {
			meta.Properties = append(meta.Properties, pair(string(p.Key), string(p.Value)))
		}
		if s.HasKey {
			meta.PartitionKey = proto.String(string(s.Key))
		}
		if s.HasOrderingKey {
			meta.OrderingKey = append([]byte(nil), s.OrderingKey...)
		}
		if s.EventTime > 0 {
			meta.EventTime = proto.Uint64(uint64(s.EventTime))
		}
		proto.Reset(&e.meta)
		proto.Merge(&e.meta, &meta)
		return nil
	})
}

// down reports whether a message came from the cloud.
func (e *parkedEntry) down() bool {
	_, indexed := e.marks["index"]
	return !indexed && e.marks["target"] != ""
}

// fixed is why it cannot be sent again, "" if it can.
func (e *parkedEntry) fixed() string {
	switch {
	case e.marks["target"] == "":
		return "nothing says where it was to go"
	case e.meta.ChunkId != nil && !e.down():
		return "it is a part of a message in chunks"
	case len(e.meta.EncryptionKeys) > 0 && e.marks["whole"] != "":
		return "it is encrypted end to end"
	case e.meta.NumMessagesInBatch != nil && len(e.meta.EncryptionKeys) == 0 && !e.down():
		return "it is a batch"
	case e.marks["whole"] != "":
		return "it could not be opened"
	}
	return ""
}

// message returns the fields that a listing shows.
func (e *parkedEntry) message() api.DeadLetter {
	published := time.UnixMilli(int64(e.meta.GetPublishTime()))
	return api.DeadLetter{
		ID: e.at.String(), DeadLetterTopic: e.topic.Name().String(), Topic: e.marks["topic"], Target: e.marks["target"], Index: e.marks["index"],
		Reason: e.marks["reason"], Size: len(e.payload), Time: api.NewTime(published), AgeSeconds: max(0, time.Since(published).Seconds()),
		Downlink: e.down(), NotRetryable: e.fixed(),
	}
}

// properties are those of the message itself, or all.
func (e *parkedEntry) properties(all bool) map[string]string {
	own := map[string]string{}
	for _, p := range e.meta.Properties {
		if all || !strings.HasPrefix(p.GetKey(), parkedPrefix) {
			own[p.GetKey()] = p.GetValue()
		}
	}
	return own
}

// excerpt shows the beginning of a payload, as text or else as hex digits.
func excerpt(b []byte) (text string, isHex bool) {
	cut := b
	for i := 0; i < utf8.UTFMax && len(cut) > 0 && !utf8.Valid(cut); i++ {
		cut = cut[:len(cut)-1] // a character that was cut
	}
	if len(cut) == 0 && len(b) > 0 || !utf8.Valid(cut) || len(b) < maxExcerpt && len(cut) < len(b) {
		return hex.EncodeToString(b), true
	}
	odd := func(r rune) bool { return !unicode.IsPrint(r) && r != '\n' && r != '\t' && r != '\r' }
	if strings.IndexFunc(string(cut), odd) >= 0 {
		return hex.EncodeToString(b), true
	}
	return string(cut), false
}

// retryDeadLetter passes a dead letter to send, and removes it from its topic if that succeeds.
// topicName may be empty if only one topic has the ID.
func (u *deadLetterQueue) retryDeadLetter(ctx context.Context, topicName, id string, send func(*parkedEntry) error) error {
	e, err := u.takeParked(ctx, topicName, id)
	if err != nil {
		return err
	}
	if why := e.fixed(); why != "" {
		return refuse("%s and was parked as it is: it cannot be sent again", why)
	}
	seat, err := takeParkedSeat(ctx, e.topic)
	if err != nil {
		return err
	}
	defer seat.Close()
	if err := send(e); err != nil {
		return err
	}
	u.log.Info("a parked message was sent again", "id", id, "on", e.topic.Name().String(), "target", e.marks["target"])
	return settleParked(ctx, seat, e.at)
}

// dropDeadLetters removes dead letters. It removes none unless it finds all of them.
func (u *deadLetterQueue) dropDeadLetters(ctx context.Context, topicName string, ids []string) error {
	found := map[*topic.Topic][]edge.Position{}
	for _, id := range ids { // all of them, or none
		at, err := parsePosition(id)
		if err != nil {
			return err
		}
		t, err := u.findParked(ctx, topicName, at)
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
		u.log.Warn("parked messages were dropped by hand", "on", t.Name().String(), "messages", len(at))
	}
	return nil
}

// retryName returns the producer name under which the dead letter is retried, in the cloud or locally.
func (e *parkedEntry) retryName(edgeID string) string {
	return producerName(edgeID, e.topic.Name().String(), e.topic.IncarnationID(), "retry."+e.at.String(), 0)
}

// takeParkedSeat joins the reserved subscription. Whoever reads it alone keeps others out.
func takeParkedSeat(ctx context.Context, t *topic.Topic) (*topic.Consumer, error) {
	c, err := t.Subscribe(ctx, edge.SubscribeOptions{
		Name: parkedSubscription, Type: edge.Shared, Durable: true, Consumer: "uplink", Epoch: -1, Own: true,
	}, inproc.Discard{}, localPeer)
	var busy *edge.InUseError
	if errors.As(err, &busy) || errors.Is(err, edge.ErrConsumerBusy) || errors.Is(err, edge.ErrTypeMismatch) {
		return nil, refuse("a client reads the subscription %s of %s alone: end it first", parkedSubscription, t.Name())
	}
	return c, err
}

func settleParked(ctx context.Context, seat *topic.Consumer, at ...edge.Position) error {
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
