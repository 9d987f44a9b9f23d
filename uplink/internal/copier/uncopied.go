package copier

import (
	"context"
	"strconv"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/wire"
)

// maxCountedBatch bounds the uncompressed bytes of a batch that CountUncopied reads.
const maxCountedBatch = 32 << 20

// CountUncopied returns the messages of a stopped store that a plan has yet to copy. It blocks on the store.
func CountUncopied(p *plan.Plan, store edge.StoreView) (n int64, err error) {
	cursors, err := store.Cursors(p.Source)
	cursor, exists := cursors[p.Subscription()]
	if err != nil || !exists {
		return 0, err
	}

	current, _ := strconv.ParseUint(string(cursor.Attachment), 10, 64) // a new cursor has none

	// After a crash, the queues are ahead of the cursor.
	type stream struct {
		producer string
		prio     priority.Priority
	}
	lastCopied := map[stream]edge.Position{}

	for _, log := range store.Logs() {
		if !p.HasQueue(log) {
			continue
		}

		err := store.Scan(log, func(_ edge.Position, meta edge.EntryMetadata) bool {
			lastCopied[stream{meta.Producer, p.PriorityOf(log)}] = Original(&meta)
			return true
		})
		if err != nil {
			return 0, err
		}
	}

	var batches wire.BatchReader
	defer batches.Close()

	for i, pass := range p.Passes {
		if pass.Number == 0 || pass.Number < current {
			continue
		}

		after := pass.After
		if pass.Number == current {
			after = edge.Max(after, cursor.MarkDelete)
		}

		remains := func(at edge.Position, meta edge.EntryMetadata) bool {
			return after.Less(at) && !pass.UpTo.Less(at) && !meta.Downlink
		}
		err := store.ReadEach(p.Source, remains, func(e *edge.Entry) {
			_ = batches.Unpack(e.Data, maxCountedBatch, func(m wire.SingleMessage) error {
				// an unreadable key is not copied
				selected, prio := pass.Filters.Selects(string(m.Key))
				queued := !lastCopied[stream{producerName(pass.Number), prio}].Less(e.Position)
				if selected && !queued && !p.Copied(i, string(m.Key), e.Position) {
					n++
				}

				return nil
			})
		})
		if err != nil {
			return 0, err
		}
	}

	return n, nil
}

// Unread returns what the ended passes have yet to read for the normal queue, if one of them is in a reread. Their
// filters may select only some of it. Other copies never wait for room. It needs no running copier, and does not block.
func Unread(p *plan.Plan, source *topic.Topic) (messages, bytes int64) {
	if !source.Subscriptions().Has(p.Subscription()) {
		return 0, 0
	}

	current := CurrentPass(p, source)
	ledgers := source.Ledgers()
	from := edge.Latest
	upTo := edge.Earliest
	isRereading := false
	for i, pass := range p.Passes {
		isPending := pass.Number != 0 && pass.Number >= current
		if !isPending || pass.UpTo == edge.Latest || !pass.Filters.Has(priority.Normal) {
			continue
		}

		start := p.Start(i, priority.Normal)
		if pass.Number == current {
			start = edge.Max(start, Acked(p, source))
		}

		if start.Less(pass.Stored) && ledgers.BytesBetween(start, pass.Stored) > 0 {
			isRereading = true
		}

		from = edge.Min(from, start)
		upTo = pass.UpTo
	}

	if !isRereading {
		return 0, 0
	}

	return ledgers.MessagesUpTo(upTo) - ledgers.MessagesUpTo(from), ledgers.BytesBetween(from, upTo)
}

// LeftOpen returns the part of the source that may have been in an open batch when the process ended.
// above is Compression.Above. No copier may have run since the start. It blocks on the store.
func LeftOpen(ctx context.Context, p *plan.Plan, b *broker.Broker, above int64) (messages, bytes int64) {
	queue, err := b.Open(ctx, p.Queue(priority.Normal), broker.MustExist)
	if err != nil || queue.Retention().BacklogBytes() <= above {
		return 0, 0
	}

	source, err := b.Open(ctx, p.Source, broker.MustExist)
	if err != nil || !source.Subscriptions().Has(p.Subscription()) {
		return 0, 0
	}

	// The queue can be ahead of the cursor.
	from := Acked(p, source)
	last, _ := queue.Ledgers().AtOrBefore(queue.Ledgers().End())
	if e, err := queue.Entry(ctx, last); err == nil {
		from = edge.Max(from, Original(&e.Meta))
	}

	ledgers := source.Ledgers()
	if upTo := edge.Min(p.Last().UpTo, ledgers.End()); from.Less(upTo) {
		messages = ledgers.MessagesUpTo(upTo) - ledgers.MessagesUpTo(from)
		bytes = ledgers.BytesBetween(from, upTo)
	}

	return messages, bytes
}
