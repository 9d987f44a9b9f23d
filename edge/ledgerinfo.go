package edge

import (
	"iter"
	"sort"
)

// LedgerInfo describes one ledger of a topic.
type LedgerInfo struct {
	Ledger int64
	First  int64 // ID of the first entry; 0 unless leading entries were removed
	Last   int64 // ID of the last entry; First-1 if the ledger is empty

	// Totals of the topic's incarnation before this ledger's first entry. They include removed
	// entries, so they never decrease.
	EntriesBefore  int64
	MessagesBefore int64 // the index of its first message
	BytesBefore    int64

	Messages int64 // in the ledger
	Bytes    int64 // in the ledger, data only
	Created  int64 // wall clock, Unix ms
	LastTime int64 // publish time of the last entry, Unix ms
}

// Entries returns the number of entries in the ledger.
func (s LedgerInfo) Entries() int64 { return s.Last - s.First + 1 }

// Start returns the position before the first entry.
func (s LedgerInfo) Start() Position { return Position{s.Ledger, s.First - 1} }

// End returns the position of the last entry, or Start if the ledger is empty.
func (s LedgerInfo) End() Position { return Position{s.Ledger, s.Last} }

// LedgerList is a snapshot of a topic's ledgers in order, the open one last. Closed is shared
// between snapshots and must not be modified.
type LedgerList struct {
	Closed []LedgerInfo
	Open   LedgerInfo
}

// Len returns the number of ledgers, including the open one.
func (s LedgerList) Len() int { return len(s.Closed) + 1 }

// At returns the ledger at index i, which must be less than Len.
func (s LedgerList) At(i int) LedgerInfo {
	if i == len(s.Closed) {
		return s.Open
	}
	return s.Closed[i]
}

// Start returns the position before the first stored entry.
func (s LedgerList) Start() Position { return s.At(0).Start() }

// Last returns the position of the last entry. If there is none, it returns the start of the open
// ledger and false.
func (s LedgerList) Last() (p Position, ok bool) {
	for i := s.Len() - 1; i >= 0; i-- {
		if info := s.At(i); info.Entries() > 0 {
			return info.End(), true
		}
	}
	return s.Open.Start(), false
}

// End is like Last without the flag. It is the mark-delete position of a cursor with no backlog.
func (s LedgerList) End() Position {
	p, _ := s.Last()
	return p
}

// Search returns the index of the first ledger whose ID is >= ledger, or Len.
func (s LedgerList) Search(ledger int64) int {
	if ledger >= s.Open.Ledger { // fast path for the open ledger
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
	info := s.At(i)
	return info.Ledger == p.Ledger && p.Entry >= info.First && p.Entry <= info.Last
}

// AtOrAfter returns the first stored position >= p, or false if there is none.
func (s LedgerList) AtOrAfter(p Position) (Position, bool) {
	for i := s.Search(p.Ledger); i < s.Len(); i++ {
		info := s.At(i)
		first := info.First
		if info.Ledger == p.Ledger {
			first = max(first, p.Entry)
		}
		if first <= info.Last {
			return Position{info.Ledger, first}, true
		}
	}
	return Position{}, false
}

// After returns the first stored position after p, or false if there is none.
func (s LedgerList) After(p Position) (Position, bool) { return s.AtOrAfter(p.Next()) }

// AtOrBefore returns the last stored position <= p, or false if there is none.
func (s LedgerList) AtOrBefore(p Position) (Position, bool) {
	for i := min(s.Search(p.Ledger), s.Len()-1); i >= 0; i-- {
		info := s.At(i)
		last := info.Last
		switch {
		case info.Ledger > p.Ledger:
			continue
		case info.Ledger == p.Ledger:
			last = min(last, p.Entry)
		}
		if last >= info.First {
			return Position{info.Ledger, last}, true
		}
	}
	return Position{}, false
}

// MarkBefore returns the mark-delete position that makes p the next entry. As in Pulsar, it is in
// the same ledger as p.
func (s LedgerList) MarkBefore(p Position) Position { return p.Before() }

// EntriesUpTo counts the entries ever stored at or before p, including removed ones.
func (s LedgerList) EntriesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.EntriesBefore + s.Open.Entries()
	}
	info := s.At(i)
	if info.Ledger != p.Ledger {
		return info.EntriesBefore
	}
	return info.EntriesBefore + max(0, min(p.Entry, info.Last)-info.First+1)
}

// BytesUpTo is like EntriesUpTo for bytes. Inside a ledger it estimates from the average entry
// size.
func (s LedgerList) BytesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.BytesBefore + s.Open.Bytes
	}
	info := s.At(i)
	return info.BytesBefore + info.bytesOf(s.EntriesUpTo(p)-info.EntriesBefore)
}

// MessagesUpTo is like BytesUpTo for messages. The result is the index of the first message after
// p.
func (s LedgerList) MessagesUpTo(p Position) int64 {
	i := s.Search(p.Ledger)
	if i == s.Len() {
		return s.Open.MessagesBefore + s.Open.Messages
	}
	info, n := s.At(i), s.EntriesUpTo(p)-s.At(i).EntriesBefore
	if n == 0 || n == info.Entries() {
		return info.MessagesBefore + info.Messages*min(n, 1)
	}
	return info.MessagesBefore + int64(float64(info.Messages)*float64(n)/float64(info.Entries()))
}

// MessagesAfter counts the stored messages after p, given the index of the first of them. If that
// index is impossible, the result is an estimate.
func (s LedgerList) MessagesAfter(p Position, index int64) int64 {
	first, ok := s.After(p)
	if !ok {
		return 0
	}
	info := s.At(s.Search(first.Ledger))
	lowest, highest := info.MessagesBefore+first.Entry-info.First, info.MessagesBefore+info.Messages-(info.Last-first.Entry+1)
	if index < lowest || index > highest {
		index = s.MessagesUpTo(first.Before())
	}
	return s.Open.MessagesBefore + s.Open.Messages - index
}

// bytesOf estimates the size of n of the ledger's entries. It is exact for all of them.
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

// BytesBetween is like EntriesBetween for bytes. For a partly covered ledger it estimates from the
// average entry size.
func (s LedgerList) BytesBetween(after, upTo Position) int64 {
	var n int64
	for i := s.Search(after.Ledger); i < s.Len() && s.At(i).Ledger <= upTo.Ledger; i++ {
		info := s.At(i)
		n += info.bytesOf(info.between(after, upTo))
	}
	return n
}

// between counts the ledger's entries in (after, upTo].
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

// Totals returns the entries, messages and bytes that are currently stored.
func (s LedgerList) Totals() (entries, messages, bytes int64) {
	for i := range s.Len() {
		info := s.At(i)
		entries += info.Entries()
		messages += info.Messages
		bytes += info.Bytes
	}
	return entries, messages, bytes
}

// PositionAfterBytes returns the position that is about that many bytes past after. It estimates
// from each ledger's average entry size and may include one extra entry.
func (s LedgerList) PositionAfterBytes(after Position, bytes int64) Position {
	at := after
	for i := s.Search(after.Ledger); i < s.Len() && bytes > 0; i++ {
		info := s.At(i)
		from := info.First
		if info.Ledger == after.Ledger {
			from = max(from, after.Entry+1)
		}
		n := info.Last - from + 1
		if n <= 0 {
			continue
		}
		each := max(info.Bytes/info.Entries(), 1)
		take := min(n, bytes/each+1)
		at = Position{info.Ledger, from + take - 1}
		bytes -= take * each
	}
	return at
}

// Nth returns the nth stored position at or after p, counting from 1, or false if there is none.
func (s LedgerList) Nth(p Position, n int64) (Position, bool) {
	for i := s.Search(p.Ledger); i < s.Len(); i++ {
		info := s.At(i)
		first := info.First
		if info.Ledger == p.Ledger {
			first = max(first, p.Entry)
		}
		if count := info.Last - first + 1; n > max(count, 0) {
			n -= max(count, 0)
			continue
		}
		return Position{info.Ledger, first + n - 1}, true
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
