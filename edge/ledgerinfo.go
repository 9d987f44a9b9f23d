package edge

import (
	"iter"
	"sort"
)

// LedgerInfo is one ledger of a topic: which entries it has and what lies before them.
type LedgerInfo struct {
	Ledger int64
	First  int64 // entry id of its first entry, 0 unless its head was lost
	Last   int64 // of its last; First−1 when it is empty

	// Sums over the topic up to this ledger's first entry, counted for the life of
	// the birth id. They only grow, and count what was lost since.
	EntriesBefore  int64
	MessagesBefore int64 // the index of its first message
	BytesBefore    int64

	Messages int64 // in the ledger
	Bytes    int64 // in the ledger, data only
	Created  int64 // wall clock, ms since 1970
	LastTime int64 // publish time of the last entry, ms since 1970
}

// Entries is the number of entries in the span.
func (s LedgerInfo) Entries() int64 { return s.Last - s.First + 1 }

// Start is the position before the span's first entry.
func (s LedgerInfo) Start() Position { return Position{s.Ledger, s.First - 1} }

// End is the position of its last entry, or Start when it is empty.
func (s LedgerInfo) End() Position { return Position{s.Ledger, s.Last} }

// LedgerList is the list of a topic's ledgers in order, the open one last. It is
// immutable: rolling and trimming replace it as a whole, appending replaces Open.
type LedgerList struct {
	Closed []LedgerInfo
	Open   LedgerInfo
}

// Len is the number of ledgers, the open one included.
func (s LedgerList) Len() int { return len(s.Closed) + 1 }

// At returns ledger i of Len.
func (s LedgerList) At(i int) LedgerInfo {
	if i == len(s.Closed) {
		return s.Open
	}
	return s.Closed[i]
}

// Start is the position before the first entry that the topic holds.
func (s LedgerList) Start() Position { return s.At(0).Start() }

// Last is the position of the last entry. Without any it is the position before the
// first one to come, and ok is false.
func (s LedgerList) Last() (p Position, ok bool) {
	for i := s.Len() - 1; i >= 0; i-- {
		if span := s.At(i); span.Entries() > 0 {
			return span.End(), true
		}
	}
	return s.Open.Start(), false
}

// End is the position of the last entry, or the one before the first to come: the
// mark-delete of a cursor that has acknowledged everything.
func (s LedgerList) End() Position {
	p, _ := s.Last()
	return p
}

// Search returns the index of the first span whose ledger is ≥ ledger.
func (s LedgerList) Search(ledger int64) int {
	if ledger >= s.Open.Ledger { // most are asked for there
		return len(s.Closed) + int(min(ledger-s.Open.Ledger, 1))
	}
	return sort.Search(s.Len(), func(i int) bool { return s.At(i).Ledger >= ledger })
}

// Contains reports whether an entry is stored at p.
func (s LedgerList) Contains(p Position) bool {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return false
	}
	span := s.At(i)
	return span.Ledger == p.Ledger && p.Entry >= span.First && p.Entry <= span.Last
}

// AtOrAfter returns the first stored position that is ≥ p, or false if there is none.
func (s LedgerList) AtOrAfter(p Position) (Position, bool) {
	for i := s.Search(p.Ledger); i < s.Len(); i++ {
		span := s.At(i)
		first := span.First
		if span.Ledger == p.Ledger {
			first = max(first, p.Entry)
		}
		if first <= span.Last {
			return Position{span.Ledger, first}, true
		}
	}
	return Position{}, false
}

// After returns the first stored position behind p, or false if there is none.
func (s LedgerList) After(p Position) (Position, bool) { return s.AtOrAfter(p.Next()) }

// AtOrBefore returns the last stored position that is ≤ p, or false if there is none.
func (s LedgerList) AtOrBefore(p Position) (Position, bool) {
	for i := min(s.Search(p.Ledger), s.Len()-1); i >= 0; i-- {
		span := s.At(i)
		last := span.Last
		switch {
		case span.Ledger > p.Ledger:
			continue
		case span.Ledger == p.Ledger:
			last = min(last, p.Entry)
		}
		if last >= span.First {
			return Position{span.Ledger, last}, true
		}
	}
	return Position{}, false
}

// MarkBefore is the mark-delete that leaves p as the next entry: the position just
// before it in its own ledger (protocol 3.13).
func (s LedgerList) MarkBefore(p Position) Position { return p.Before() }

// EntriesUpTo counts the entries ever stored up to p, p included, be they there still
// or not.
func (s LedgerList) EntriesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.EntriesBefore + s.Open.Entries()
	}
	span := s.At(i)
	if span.Ledger != p.Ledger {
		return span.EntriesBefore
	}
	return span.EntriesBefore + max(0, min(p.Entry, span.Last)-span.First+1)
}

// BytesUpTo is the same for bytes; inside a ledger it is an estimate from the average
// size of its entries.
func (s LedgerList) BytesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.BytesBefore + s.Open.Bytes
	}
	span := s.At(i)
	return span.BytesBefore + span.bytesOf(s.EntriesUpTo(p)-span.EntriesBefore)
}

// MessagesUpTo is the same for messages: the index of the one behind p.
func (s LedgerList) MessagesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.MessagesBefore + s.Open.Messages
	}
	span, n := s.At(i), s.EntriesUpTo(p)-s.At(i).EntriesBefore
	if n == 0 || n == span.Entries() {
		return span.MessagesBefore + span.Messages*min(n, 1)
	}
	return span.MessagesBefore + int64(float64(span.Messages)*float64(n)/float64(span.Entries()))
}

// MessagesBehind counts the stored messages behind p. Within a ledger that takes the index of
// the first of them; where the one that is given cannot be it, it is an estimate.
func (s LedgerList) MessagesBehind(p Position, index int64) int64 {
	first, ok := s.After(p)
	if !ok {
		return 0
	}
	span := s.At(s.Search(first.Ledger))
	least, most := span.MessagesBefore+first.Entry-span.First, span.MessagesBefore+span.Messages-(span.Last-first.Entry+1)
	if index < least || index > most {
		index = s.MessagesUpTo(first.Before())
	}
	return s.Open.MessagesBefore + s.Open.Messages - index
}

// bytesOf estimates the bytes of n of the span's entries; of all it is exact.
func (s LedgerInfo) bytesOf(n int64) int64 {
	if n == s.Entries() {
		return s.Bytes
	}
	return int64(float64(s.Bytes) * float64(n) / float64(s.Entries()))
}

// EntriesBetween counts the stored entries in (after, upTo].
func (s LedgerList) EntriesBetween(after, upTo Position) int64 {
	var n int64
	for i := s.Search(after.Ledger); i < s.Len() && s.At(i).Ledger <= upTo.Ledger; i++ {
		n += s.At(i).between(after, upTo)
	}
	return n
}

// BytesBetween is the same for bytes; of a ledger that lies in it by a part it is
// an estimate from the average size of its entries.
func (s LedgerList) BytesBetween(after, upTo Position) int64 {
	var n int64
	for i := s.Search(after.Ledger); i < s.Len() && s.At(i).Ledger <= upTo.Ledger; i++ {
		span := s.At(i)
		n += span.bytesOf(span.between(after, upTo))
	}
	return n
}

// between counts the span's entries in (after, upTo].
func (s LedgerInfo) between(after, upTo Position) int64 {
	first, last := s.First, s.Last
	if after.Ledger == s.Ledger {
		first = max(first, after.Next().Entry)
	}
	if upTo.Ledger == s.Ledger {
		last = min(last, upTo.Entry)
	}
	return max(0, last-first+1)
}

// Totals counts what is stored now.
func (s LedgerList) Totals() (entries, messages, bytes int64) {
	for i := range s.Len() {
		span := s.At(i)
		entries += span.Entries()
		messages += span.Messages
		bytes += span.Bytes
	}
	return entries, messages, bytes
}

// PositionAfterBytes is the last entry of about so many bytes behind a position. The
// estimate goes by each ledger's average and may be one entry more.
func (s LedgerList) PositionAfterBytes(after Position, bytes int64) Position {
	at := after
	for i := s.Search(after.Ledger); i < s.Len() && bytes > 0; i++ {
		span := s.At(i)
		from := span.First
		if span.Ledger == after.Ledger {
			from = max(from, after.Entry+1)
		}
		n := span.Last - from + 1
		if n <= 0 {
			continue
		}
		each := max(span.Bytes/span.Entries(), 1)
		take := min(n, bytes/each+1)
		at = Position{span.Ledger, from + take - 1}
		bytes -= take * each
	}
	return at
}

// Nth is the n-th stored position from p on, counted from 1.
func (s LedgerList) Nth(p Position, n int64) (Position, bool) {
	for i := s.Search(p.Ledger); i < s.Len(); i++ {
		span := s.At(i)
		first := span.First
		if span.Ledger == p.Ledger {
			first = max(first, p.Entry)
		}
		if count := span.Last - first + 1; n > max(count, 0) {
			n -= max(count, 0)
			continue
		}
		return Position{span.Ledger, first + n - 1}, true
	}
	return Position{}, false
}

// Split yields the stored positions in r as one range per ledger, in order.
func (s LedgerList) Split(r Range) iter.Seq[EntryRange] {
	return func(yield func(EntryRange) bool) {
		for i := s.Search(r.First.Ledger); i < s.Len() && s.At(i).Ledger <= r.Last.Ledger; i++ {
			l := s.At(i)
			first, last := Max(r.First, Position{l.Ledger, l.First}), Min(r.Last, l.End())
			if !last.Less(first) && !yield(EntryRange{l.Ledger, first.Entry, last.Entry}) {
				return
			}
		}
	}
}
