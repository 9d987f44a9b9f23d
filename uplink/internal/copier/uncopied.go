package copier

import (
	"strconv"

	"wayside/edge"
	"wayside/wire"
)

// maxCountedBatch bounds the uncompressed bytes of a batch that CountUncopied reads.
const maxCountedBatch = 32 << 20

// CountUncopied returns the messages of a stopped store that the plan has yet to copy. It blocks on the store.
func (p *Plan) CountUncopied(store edge.StoreView) (n int64, err error) {
	cursors, err := store.Cursors(p.Source)
	cursor, exists := cursors[p.Subscription()]
	if err != nil || !exists {
		return 0, err
	}
	current, _ := strconv.ParseUint(string(cursor.Attachment), 10, 64) // a new cursor has none

	// After a crash, the queues are ahead of the cursor.
	type stream struct {
		producer string
		high     bool
	}
	lastCopied := map[stream]edge.Position{}
	for _, log := range store.Logs() {
		if !p.HasQueue(log) {
			continue
		}
		err := store.Scan(log, func(_ edge.Position, meta edge.EntryMetadata) bool {
			lastCopied[stream{meta.Producer, log == p.Queue(true)}] = Original(&meta)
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
			_ = batches.Unpack(e.Data, maxCountedBatch, func(m wire.SingleMessage) error { // an unreadable key is not copied
				selected, high := pass.Filters.Selects(string(m.Key))
				queued := !lastCopied[stream{producerName(pass.Number), high}].Less(e.Position)
				if selected && !queued && !p.copied(i, string(m.Key), e.Position) {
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
