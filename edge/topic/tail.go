package topic

import (
	"fmt"
	"sync"

	"wayside/edge"
	"wayside/edge/txn"
)

// logTail tracks the end of a topic's log as readers see it.
type logTail struct {
	topic *Topic

	mu              sync.Mutex    // leaf; guards the fields below
	lastPublishTime int64         // publish time of the last entry, in Unix milliseconds
	last            txn.EntryInfo // the last durable entry that is not a marker
	// visible is where readers stop. Entries after it may be durable, but are not in the entry cache yet.
	visible edge.Position
}

func (l *logTail) setLast(p edge.Position, meta *edge.EntryMetadata) {
	if meta.Marker == 0 {
		l.mu.Lock()
		l.last = txn.EntryInfo{Position: p, Messages: meta.Messages, Batch: meta.Batch}
		l.lastPublishTime = meta.PublishTime
		l.mu.Unlock()
	}
}

// setVisible sets the position where readers stop.
func (l *logTail) setVisible(p edge.Position) {
	l.mu.Lock()
	l.visible = p
	l.mu.Unlock()
}

// lastEntry returns the last entry that is not a marker, even if its transaction is still open.
func (l *logTail) lastEntry() txn.EntryInfo {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.last
}

// lastVisible returns the last entry that consumers can receive. It returns false if there is none
// or it was trimmed.
func (l *logTail) lastVisible() (txn.EntryInfo, bool) {
	last := l.lastEntry()
	l.topic.txns.withBuffer(func(buf *txn.Buffer) {
		if held, ok := buf.LastVisible(); ok {
			last = held
		}
	})

	return last, l.topic.log.Ledgers().Contains(last.Position)
}

// load initializes last from the log.
func (l *logTail) load() error {
	last, err := l.findLast(l.topic.log.Ledgers().End())
	if err == nil && last.Position.Ledger != 0 {
		l.last = last
	}

	return err
}

// findLast scans backward from upTo for an entry that is neither a marker nor aborted. The result's
// ledger is 0 if there is none.
func (l *logTail) findLast(upTo edge.Position) (last txn.EntryInfo, err error) {
	ledgers := l.topic.log.Ledgers()
	batchSize := int64(1)
	for p, ok := ledgers.AtOrBefore(upTo); ok && last.Position.Ledger == 0; batchSize = findLastBatch {
		from := edge.Position{Ledger: p.Ledger, Entry: max(p.Entry-batchSize+1, 0)}
		err := l.topic.log.Scan(edge.Range{First: from, Last: p}, func(p edge.Position, meta edge.EntryMetadata) bool {
			if meta.Marker == 0 && !l.topic.IsAborted(p, &meta) {
				last = txn.EntryInfo{Position: p, Messages: meta.Messages, Batch: meta.Batch}
			}

			return true
		})
		if err != nil {
			return txn.EntryInfo{}, fmt.Errorf("find the last entry: %w", err)
		}

		p, ok = ledgers.AtOrBefore(edge.Position{Ledger: from.Ledger, Entry: from.Entry - 1})
	}

	return last, nil
}

// repairLast replaces each remembered last entry that has been aborted with the last valid entry
// before it.
func (l *logTail) repairLast() error {
	x := l.topic.txns.buffer.Load()
	seen := map[edge.Position]bool{{}: true}
	for {
		newest := l.lastEntry().Position
		x.mu.Lock()
		aborted, ok := x.buf.FindStaleLast(newest, seen)
		x.mu.Unlock()
		if !ok {
			return nil
		}

		seen[aborted] = true
		valid, err := l.findLast(aborted)
		if err != nil {
			return err
		}

		x.mu.Lock()
		x.buf.ReplaceLast(aborted, valid)
		x.mu.Unlock()
		l.mu.Lock()
		if l.last.Position == aborted {
			l.last = valid
		}

		l.mu.Unlock()
	}
}

// readLimit returns the last position that readers may reach: the visible end of the log, or the
// position before the first entry of an open transaction.
func (l *logTail) readLimit(ledgers edge.LedgerList) edge.Position {
	l.mu.Lock()
	end := edge.Min(ledgers.End(), l.visible)
	l.mu.Unlock()
	l.topic.txns.withBuffer(func(buf *txn.Buffer) { end = buf.ReadLimit(end) })

	return end
}

// findLastBatch is the number of entries that findLast scans at a time, after trying the very last
// one.
const findLastBatch = 64

// LastID returns the topic's last entry, like Consumer.LastID but without MarkDelete. On an empty
// topic, Last is the position before the next entry.
func (t *Topic) LastID() edge.LastID {
	last, ok := t.tail.lastVisible()
	if !ok {
		return edge.LastID{Last: t.log.Ledgers().End()}
	}

	return edge.LastID{Last: last.Position, Messages: last.Messages, Batch: last.Batch}
}
