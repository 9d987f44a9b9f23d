package topic

import (
	"fmt"

	"wayside/edge"
	"wayside/edge/txn"
)

// loadTxns finds out, when a topic is loaded, what transactions have done on it. The
// entries of those that are open are looked for behind the place where the topic ended
// when they took it in.
func (t *txnState) loadTxns() error {
	if !t.topic.name.IsPersistent() {
		return nil
	}
	if f := t.topic.state.Txns; f != nil && f.Aborted != "" {
		if err := t.useTxnsLocked().buf.Decode(f.Aborted); err != nil {
			return fmt.Errorf("read topic state: %w", err)
		}
	}
	parts := t.topic.env.Txns.PartsOf(t.topic.name)
	var from edge.Position
	open := map[edge.TxnID]bool{}
	for i := range parts {
		if p := &parts[i]; p.Published {
			if len(open) == 0 || p.After.Less(from) {
				from = p.After
			}
			open[p.ID] = true
		}
	}
	if len(open) == 0 {
		return nil
	}
	err := t.topic.ledger.Scan(edge.Range{from.Next(), t.topic.ledger.Ledgers().End()}, func(p edge.Position, f edge.EntryMetadata) bool {
		if open[f.Txn] && f.InTxn && f.Marker == 0 {
			t.useTxnsLocked().buf.Restore(f.Txn, p)
		}
		return true
	})
	if err != nil {
		return fmt.Errorf("look for open transactions: %w", err)
	}
	if x := t.txns.Load(); x != nil {
		return x.buf.FinishRestore(t.topic.tail.newest)
	}
	return nil
}

// loadAcks gives the subscriptions back what open transactions have acknowledged.
func (t *txnState) loadAcks() error {
	for _, part := range t.topic.env.Txns.PartsOf(t.topic.name) {
		for _, acks := range part.Acks {
			s := t.topic.subs.subs[acks.Subscription]
			if s == nil {
				continue
			}
			raw, err := t.topic.env.Txns.ReadAcks(acks.Key)
			if err != nil {
				return err
			}
			if raw == nil {
				continue
			}
			if s.txnAcks.pending == nil {
				s.txnAcks.pending = &txn.PendingAcks{}
			}
			if err := s.txnAcks.pending.Load(part.ID, acks.Key, raw); err != nil {
				return err
			}
		}
	}
	return nil
}

// loadLast finds the newest entry that a user published.
func (l *logTail) loadLast() error {
	last, err := l.newest(l.topic.ledger.Ledgers().End())
	if err == nil && last.Position.Ledger != 0 {
		l.last = last
	}
	return err
}

// newestPiece is how many facts are read at once to find the newest entry, when the very
// last is none.
const newestPiece = 64

// newest finds the newest entry up to a position that a user published and nobody has
// aborted, ledger 0 if there is none. It reads.
func (l *logTail) newest(upTo edge.Position) (last txn.EntryInfo, err error) {
	spans, piece := l.topic.ledger.Ledgers(), int64(1)
	for p, ok := spans.AtOrBefore(upTo); ok && last.Position.Ledger == 0; piece = newestPiece {
		from := edge.Position{p.Ledger, max(p.Entry-piece+1, 0)}
		err := l.topic.ledger.Scan(edge.Range{from, p}, func(p edge.Position, f edge.EntryMetadata) bool {
			if f.Marker == 0 && !l.topic.Aborted(p, &f) {
				last = txn.EntryInfo{p, f.Messages, f.Batch}
			}
			return true
		})
		if err != nil {
			return txn.EntryInfo{}, fmt.Errorf("look for the newest entry: %w", err)
		}
		p, ok = spans.AtOrBefore(edge.Position{from.Ledger, from.Entry - 1})
	}
	return last, nil
}

// mendLast finds the newest entries anew where what was thought to be one is aborted.
func (l *logTail) mendLast() error {
	x := l.topic.txns.txns.Load()
	seen := map[edge.Position]bool{{}: true}
	for {
		newest := l.newestEntry().Position
		x.mu.Lock()
		wrong, ok := x.buf.FindStaleLast(newest, seen)
		x.mu.Unlock()
		if !ok {
			return nil
		}
		seen[wrong] = true
		right, err := l.newest(wrong)
		if err != nil {
			return err
		}
		x.mu.Lock()
		x.buf.ReplaceLast(wrong, right)
		x.mu.Unlock()
		l.lastMu.Lock()
		if l.last.Position == wrong {
			l.last = right
		}
		l.lastMu.Unlock()
	}
}
