package copier

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/edge/topic"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/remote"
	"wayside/wire"
)

const (
	// inboxBytes and permits bound the entries that a copier has read ahead.
	inboxBytes = 128 << 10
	permits    = 1000
	// linger is how long a copy waits for another commit before it causes one. It does not wait if the
	// copier is more than behindBytes from the end of the source.
	linger      = 100 * time.Millisecond
	behindBytes = inboxBytes / 2
	// endInterval is how often an ended pass checks whether entries remain. Some are never delivered, such as
	// those of an aborted transaction.
	endInterval = 50 * time.Millisecond
)

// Copier carries out a Plan. Its exported fields must be set before Run, and not be changed afterwards.
type Copier struct {
	Plan   Plan
	Broker *broker.Broker
	Logger *slog.Logger
	// Entries decompresses batches, up to MaxUncompressedSize bytes.
	Entries             *remote.EntryReader
	MaxUncompressedSize int
	// Unreadable counts the messages that are skipped because their keys cannot be read.
	Unreadable *atomic.Int64
	// Repeated counts the possible duplicates; see Restore.
	Repeated *Repeats

	normal, high atomic.Int64 // the messages that are published to each queue and not yet synced
	consumer     atomic.Pointer[topic.Consumer]
	warned       bool // about an unreadable key
}

// Run copies until ctx ends or a step fails, and may then be called again. It returns nil once the last pass is
// finished. The error wraps edge.ErrTopicNotFound if the source does not exist. progress is called whenever the
// copier has found nothing to do, or has acknowledged entries.
func (c *Copier) Run(ctx context.Context, progress func()) error {
	source, err := c.Broker.Open(ctx, c.Plan.Source, false)
	if err != nil {
		return err
	}
	subs, name := source.Subscriptions(), c.Plan.Subscription()
	if !subs.Has(name) && !c.Plan.Active() {
		return nil
	}
	source.Retention().ExpectReread(name) // the topic forgets it when it is unloaded
	if err := subs.Ensure(ctx, name); err != nil {
		return err
	}
	current := c.Plan.CurrentPass(source)
	for i, pass := range c.Plan.Passes {
		if pass.Number == 0 || pass.Number < current {
			continue
		}
		if pass.Number > current {
			if err := subs.Rewind(ctx, name, pass.After, pass.attachment()); err != nil {
				return err
			}
			c.forgetProducers(ctx, current)
			current = pass.Number
		}
		if err := c.runPass(ctx, source, i, progress); err != nil {
			return err
		}
	}
	return nil
}

func (p *Pass) attachment() []byte { return strconv.AppendUint(nil, p.Number, 10) }

// CurrentPass returns the number of the pass that the copier's cursor is in, or 0 if it has begun none.
func (p *Plan) CurrentPass(source *topic.Topic) uint64 {
	state := source.Subscriptions().SystemCursors(p.Subscription())[p.Subscription()]
	number, _ := strconv.ParseUint(string(state.Attachment), 10, 64) // a new cursor has none
	return number
}

// OldestUnsent returns the number of the first pass that is unfinished or has copies in a queue's backlog, or 0 if that
// is unknown. It blocks on the store.
func (p *Plan) OldestUnsent(ctx context.Context, b *broker.Broker) uint64 {
	oldest := p.Last().Number
	for _, name := range []edge.TopicName{p.Source, p.Queue(false), p.Queue(true)} {
		t, err := b.Open(ctx, name, false)
		switch {
		case errors.Is(err, edge.ErrTopicNotFound):
		case err != nil:
			return 0
		case name == p.Source:
			oldest = p.CurrentPass(t)
		default:
			for subscription := range t.Subscriptions().SystemCursors("") {
				if next, _ := t.Subscriptions().Unacked(ctx, subscription, edge.Earliest, 1); len(next) > 0 {
					e, _ := t.Entry(ctx, next[0]) // an unreadable one has no producer
					number, _ := strconv.ParseUint(strings.TrimPrefix(e.Meta.Producer, edge.CopyProducerPrefix), 10, 64)
					oldest = min(oldest, number)
				}
			}
		}
	}
	return oldest
}

// Reached reports whether the copier has done all its work up to a position of the source.
func (p *Plan) Reached(ctx context.Context, source *topic.Topic, upTo edge.Position) bool {
	if !source.Subscriptions().Has(p.Subscription()) {
		return !p.Active()
	}
	return p.CurrentPass(source) == p.Last().Number && p.acknowledged(ctx, source, edge.Min(upTo, p.Last().UpTo))
}

// Behind reports whether the copier has more to read than it normally does, as after an edit.
func (c *Copier) Behind(source *topic.Topic) bool {
	return c.Plan.CurrentPass(source) != c.Plan.Last().Number || source.SubscriptionStats(c.Plan.Subscription()).BacklogBytes > 4*inboxBytes
}

// acknowledged reports whether the cursor has no backlog up to a position.
func (p *Plan) acknowledged(ctx context.Context, source *topic.Topic, upTo edge.Position) bool {
	next, err := source.Subscriptions().Unacked(ctx, p.Subscription(), edge.Earliest, 1)
	return err == nil && (len(next) == 0 || upTo.Less(next[0]))
}

// Pending returns the number of messages that are on their way into a queue.
func (c *Copier) Pending(high bool) int64 { return c.pending(high).Load() }

func (c *Copier) pending(high bool) *atomic.Int64 {
	if high {
		return &c.high
	}
	return &c.normal
}

// Consumer returns the copier's consumer of the source, which has its gaps, or nil.
func (c *Copier) Consumer() *topic.Consumer { return c.consumer.Load() }

func producerName(pass uint64) string { return edge.CopyProducerPrefix + strconv.FormatUint(pass, 10) }

// forgetProducers drops the deduplication state of a finished pass.
func (c *Copier) forgetProducers(ctx context.Context, pass uint64) {
	for _, high := range []bool{false, true} {
		if queue, err := c.Broker.Open(ctx, c.Plan.Queue(high), false); err == nil {
			queue.ForgetProducer(producerName(pass))
		}
	}
}

// runPass runs the pass at index i, and returns nil once its end is acknowledged and synced.
func (c *Copier) runPass(ctx context.Context, source *topic.Topic, i int, progress func()) error {
	pass := &c.Plan.Passes[i]
	ready := make(chan struct{}, 1)
	inbox := inproc.NewInbox(inboxBytes, ready)
	consumer, err := source.Subscribe(ctx, edge.SubscribeOptions{
		Name: c.Plan.Subscription(), Type: edge.Exclusive, Durable: true, Consumer: "uplink", Epoch: -1, System: true,
	}, inbox, local.Peer)
	if err != nil {
		return err
	}
	c.consumer.Store(consumer)
	w := writer{Copier: c, pass: i, producers: map[bool]*inproc.Producer{}}
	defer func() {
		c.consumer.Store(nil)
		consumer.Close()
		unread, _ := inbox.Take()
		inproc.Release(unread)
		w.close()
	}()
	var tick <-chan time.Time
	if pass.UpTo != edge.Latest {
		tick = time.Tick(endInterval)
	}
	if c.Plan.acknowledged(ctx, source, pass.UpTo) {
		progress()
	}
	consumer.Flow(permits)
	for tick == nil || !c.Plan.acknowledged(ctx, source, pass.UpTo) {
		select {
		case <-ready:
		case <-tick:
		case <-ctx.Done():
			return ctx.Err()
		}
		deliveries, closed := inbox.Take()
		consumer.Wake()
		if err := w.copyAll(ctx, consumer, deliveries); err != nil {
			return err
		}
		if closed != nil {
			return closed
		}
		if len(deliveries) > 0 {
			progress()
		}
	}
	return async.Wait(ctx, func(done func(error)) { consumer.Ack(nil, false, done) })
}

// writer publishes the copies of one pass.
type writer struct {
	*Copier
	pass      int                       // the index in Plan.Passes
	producers map[bool]*inproc.Producer // by priority; opened for the first copy
}

func (w *writer) close() {
	for _, p := range w.producers {
		p.Close()
	}
}

// copyAll copies the deliveries that belong to the pass, waits until the copies are synced, and acknowledges them. It
// releases all deliveries.
func (w *writer) copyAll(ctx context.Context, consumer *topic.Consumer, deliveries []inproc.Queued) error {
	pass := &w.Plan.Passes[w.pass]
	results := make(chan error, 2*len(deliveries))
	last, published, err := w.publishAll(ctx, consumer, deliveries, results)
	inproc.Release(deliveries)
	for ; err == nil && published > 0; published-- {
		err = async.Result(ctx, results)
	}
	if err != nil || last == nil {
		return err
	}
	consumer.Ack([]edge.AckID{{Position: last.Position}}, true, nil)
	consumer.SaveAttachment(pass.attachment(), last.LastIndex()+1, nil, nil) // entries up to here are copied, so dropping them is no gap
	return nil
}

// publishAll publishes without waiting. It returns the last entry of the pass among the deliveries, or nil, and the
// number of results that follow.
func (w *writer) publishAll(ctx context.Context, consumer *topic.Consumer, deliveries []inproc.Queued, results chan<- error) (*edge.Entry, int, error) {
	var last *edge.Entry
	pass, ledgers := &w.Plan.Passes[w.pass], consumer.Topic().Ledgers()
	published, used := 0, 0
	for i := range deliveries {
		e := &deliveries[i].Entry
		if pass.UpTo.Less(e.Position) {
			break
		}
		last = e
		used += deliveries[i].Unacked()
		for _, high := range []bool{false, true} {
			m, ok := w.copyOf(e, high)
			if !ok {
				continue
			}
			producer, err := w.producer(ctx, high)
			if err != nil {
				return nil, 0, err
			}
			if ledgers.BytesBetween(deliveries[0].Entry.Position, ledgers.End()) < behindBytes {
				m.Linger = linger
			}
			pending, n := w.pending(high), int64(m.Meta.Messages)
			pending.Add(n)
			published++
			restored := w.Plan.Restored
			m.KeepsRun = restored.has(e) && e.Meta.Run == restored.Run && pass.Number <= restored.Pass && !w.hasMissed(consumer.Topic())
			mayRepeat := restored.has(e) && !m.KeepsRun
			producer.PublishAsync(m, func(receipt edge.Receipt, err error) {
				if mayRepeat && err == nil && !receipt.Duplicate && w.Repeated.add(w.Plan.Queue(high), n) {
					w.Logger.Warn("an mqtt route sends messages of a restored backup; the original may have sent them too", "topic", w.Plan.Source.String())
				}
				pending.Add(-n)
				results <- err
			})
		}
	}
	consumer.Flow(used)
	return last, published, nil
}

// hasMissed reports whether entries were dropped or unreadable, so that later copies have other indexes than the original's.
func (w *writer) hasMissed(source *topic.Topic) bool {
	stats := source.SubscriptionStats(w.Plan.Subscription())
	return w.warned || stats.Gaps > 0 || stats.Missing != [edge.NumDropReasons]int64{}
}

func (w *writer) producer(ctx context.Context, high bool) (*inproc.Producer, error) {
	if p := w.producers[high]; p != nil {
		return p, nil
	}
	o := edge.ProducerOptions{Name: producerName(w.Plan.Passes[w.pass].Number), UserProvided: true, Deduplicate: true, System: true, Admitted: true}
	err := w.Broker.WithTopic(catalog.WithSystemTopic(ctx), w.Plan.Queue(high), true, func(queue *topic.Topic) error {
		p, err := inproc.NewProducer(ctx, w.Broker, queue, o, local.Peer)
		if err == nil {
			w.producers[high] = p
		}
		return err
	})
	return w.producers[high], err
}

// entryBits is the part of a sequence ID that holds the entry ID. A ledger has far fewer entries.
const entryBits = 20

// Original returns the position in the source that an entry of a queue was copied from.
func Original(meta *edge.EntryMetadata) edge.Position {
	return edge.Position{Ledger: meta.SequenceID >> entryBits, Entry: meta.SequenceID & (1<<entryBits - 1)}
}

// copyOf returns the messages of an entry that belong into one queue, as one entry. ok is false if there are none.
func (w *writer) copyOf(e *edge.Entry, high bool) (m edge.Message, ok bool) {
	pass := &w.Plan.Passes[w.pass]
	if e.Meta.Downlink || !pass.Filters.Has(high) || !pass.After.Less(e.Position) {
		return m, false
	}
	belongs := func(key []byte, binary bool) bool {
		name := string(key)
		selected, isHigh := pass.Filters.Selects(name)
		return name != "" && !binary && selected && isHigh == high && !w.Plan.copied(w.pass, name, e.Position)
	}
	m = edge.Message{Meta: e.Meta, Data: e.Data}
	var parsed wire.Message
	err := parsed.ParseStored(e.Data)
	switch {
	case err != nil:
	case parsed.LocalOnly:
		return m, false
	case !parsed.Batch || parsed.EncryptionKeys > 0 && parsed.NumMessages == 1 && parsed.HasPartitionKey:
		ok = belongs(parsed.PartitionKey, parsed.PartitionKeyB64)
	default:
		limit := max(w.MaxUncompressedSize, len(parsed.Payload))
		m.Data, m.Meta.Messages, err = w.Entries.SelectBatch(&parsed, e.Data, limit, func(s *wire.SingleMessage) bool { return belongs(s.Key, s.KeyB64) })
		ok = err == nil && m.Meta.Messages > 0
	}
	if firstQueue := !high || !pass.Filters.Has(false); err != nil && firstQueue {
		w.countUnreadable(e, err)
	}
	m.Meta.SequenceID = e.Position.Ledger<<entryBits | e.Position.Entry
	m.Meta.HighestSequenceID = m.Meta.SequenceID
	m.Meta.Chunk.Sequenced = m.Meta.Chunk.IsChunk()
	m.Meta.InTxn = false // only committed messages are delivered
	m.Meta.Txn = edge.TxnID{}
	m.Meta.Annotation = nil
	return m, ok
}

// countUnreadable counts the messages of an entry, unless an earlier pass has read it.
func (w *writer) countUnreadable(e *edge.Entry, cause error) {
	if w.pass > 0 && !w.Plan.Passes[w.pass-1].UpTo.Less(e.Position) {
		return
	}
	w.Unreadable.Add(int64(e.Meta.Messages))
	if w.warned {
		return
	}
	w.warned = true
	if errors.Is(cause, wire.ErrEncrypted) {
		cause = fmt.Errorf("%w; disable batching in the producer", cause)
	}
	w.Logger.Warn("messages whose keys cannot be read are not forwarded by mqtt routes",
		"topic", w.Plan.Source.String(), "entry", e.Position.String(), "err", cause)
}
