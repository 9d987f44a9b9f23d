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

	Messages int64 // the ledger's messages
	Bytes    int64 // the size of their data
	Created  int64 // wall clock, Unix ms
	LastTime int64 // publish time of the last entry, Unix ms
}

// Entries returns the number of entries in the ledger.
func (l LedgerInfo) Entries() int64 { return l.Last - l.First + 1 }

// Start returns the position before the first entry.
func (l LedgerInfo) Start() Position { return Position{l.Ledger, l.First - 1} }

// End returns the position of the last entry, or Start if the ledger is empty.
func (l LedgerInfo) End() Position { return Position{l.Ledger, l.Last} }

// LedgerList is a snapshot of a topic's ledgers in order, the open one last. Closed is shared
// between snapshots and must not be modified.
type LedgerList struct {
	Closed []LedgerInfo
	Open   LedgerInfo
}

// Len returns the number of ledgers, including the open one.
func (ll LedgerList) Len() int { return len(ll.Closed) + 1 }

// At returns the ledger at index i, which must be less than Len.
func (ll LedgerList) At(i int) LedgerInfo {
	if i == len(ll.Closed) {
		return ll.Open
	}

	return ll.Closed[i]
}

// Start returns the position before the first stored entry.
func (ll LedgerList) Start() Position { return ll.At(0).Start() }

// End returns the position of the last entry, or the start of the open ledger if there is none.
// It is the mark-delete position of a cursor with no backlog.
func (ll LedgerList) End() Position {
	for i := ll.Len() - 1; i >= 0; i-- {
		if info := ll.At(i); info.Entries() > 0 {
			return info.End()
		}
	}

	return ll.Open.Start()
}

// UpTo returns the list without the entries after p. Its last ledger takes the place of the open one,
// and has estimated totals if p is inside it.
func (ll LedgerList) UpTo(p Position) LedgerList {
	i := ll.Search(p.Ledger)
	if i == ll.Len() {
		return ll
	}

	last := ll.At(i)
	n := ll.EntriesUpTo(p) - last.EntriesBefore
	last.Messages = ll.MessagesUpTo(p) - last.MessagesBefore
	last.Bytes = last.bytesOf(n)
	last.Last = last.First + n - 1

	return LedgerList{ll.Closed[:i], last}
}

// Search returns the index of the first ledger whose ID is >= ledger, or Len.
func (ll LedgerList) Search(ledger int64) int {
	if ledger >= ll.Open.Ledger { // fast path for the open ledger
		return len(ll.Closed) + int(min(ledger-ll.Open.Ledger, 1))
	}

	return sort.Search(ll.Len(), func(i int) bool { return ll.At(i).Ledger >= ledger })
}

// Contains reports whether an entry is stored at p.
func (ll LedgerList) Contains(p Position) bool {
	i := ll.Search(p.Ledger)
	if i == ll.Len() {
		return false
	}

	info := ll.At(i)

	return info.Ledger == p.Ledger && p.Entry >= info.First && p.Entry <= info.Last
}

// AtOrAfter returns the first stored position >= p, or false if there is none.
func (ll LedgerList) AtOrAfter(p Position) (Position, bool) {
	for i := ll.Search(p.Ledger); i < ll.Len(); i++ {
		info := ll.At(i)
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
func (ll LedgerList) After(p Position) (Position, bool) { return ll.AtOrAfter(p.Next()) }

// AtOrBefore returns the last stored position <= p, or false if there is none.
func (ll LedgerList) AtOrBefore(p Position) (Position, bool) {
	for i := min(ll.Search(p.Ledger), ll.Len()-1); i >= 0; i-- {
		info := ll.At(i)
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

// EntriesUpTo counts the entries ever stored at or before p, including removed ones.
func (ll LedgerList) EntriesUpTo(p Position) int64 {
	i := ll.Search(p.Ledger)
	if i == ll.Len() {
		return ll.Open.EntriesBefore + ll.Open.Entries()
	}

	info := ll.At(i)
	if info.Ledger != p.Ledger {
		return info.EntriesBefore
	}

	return info.EntriesBefore + max(0, min(p.Entry, info.Last)-info.First+1)
}

// MessagesUpTo is like EntriesUpTo for messages. The result is the index of the first message after
// p. Inside a ledger it is estimated from the average batch size.
func (ll LedgerList) MessagesUpTo(p Position) int64 {
	i := ll.Search(p.Ledger)
	if i == ll.Len() {
		return ll.Open.MessagesBefore + ll.Open.Messages
	}

	info := ll.At(i)
	n := ll.EntriesUpTo(p) - ll.At(i).EntriesBefore
	if n == 0 || n == info.Entries() {
		return info.MessagesBefore + info.Messages*min(n, 1)
	}

	return info.MessagesBefore + int64(float64(info.Messages)*float64(n)/float64(info.Entries()))
}

// MessagesAfter counts the stored messages after p, given the index of the first of them. If that
// index is impossible, the result is an estimate.
func (ll LedgerList) MessagesAfter(p Position, index int64) int64 {
	first, ok := ll.After(p)
	if !ok {
		return 0
	}

	at := ll.Search(first.Ledger)
	info := ll.At(at)
	lowest := info.MessagesBefore + first.Entry - info.First
	highest := info.MessagesBefore + info.Messages - (info.Last - first.Entry + 1)
	if index < lowest || index > highest {
		index = ll.MessagesUpTo(first.Before())
	}

	n := info.MessagesBefore - index
	for i := at; i < ll.Len(); i++ { // Log.TrimBetween may have removed ledgers in between
		n += ll.At(i).Messages
	}

	return n
}

// bytesOf estimates the size of n of the ledger's entries. It is exact for all of them.
func (l LedgerInfo) bytesOf(n int64) int64 {
	if n == l.Entries() {
		return l.Bytes
	}

	return int64(float64(l.Bytes) * float64(n) / float64(l.Entries()))
}

// EntriesBetween counts the stored entries in (after, upTo].
func (ll LedgerList) EntriesBetween(after, upTo Position) int64 {
	var n int64
	for i := ll.Search(after.Ledger); i < ll.Len() && ll.At(i).Ledger <= upTo.Ledger; i++ {
		n += ll.At(i).between(after, upTo)
	}

	return n
}

// BytesBetween is like EntriesBetween for bytes. For a partly covered ledger it estimates from the
// average entry size.
func (ll LedgerList) BytesBetween(after, upTo Position) int64 {
	var n int64
	for i := ll.Search(after.Ledger); i < ll.Len() && ll.At(i).Ledger <= upTo.Ledger; i++ {
		info := ll.At(i)
		n += info.bytesOf(info.between(after, upTo))
	}

	return n
}

// between counts the ledger's entries in (after, upTo].
func (l LedgerInfo) between(after, upTo Position) int64 {
	first := l.First
	last := l.Last
	if after.Ledger == l.Ledger {
		first = max(first, after.Next().Entry)
	}

	if upTo.Ledger == l.Ledger {
		last = min(last, upTo.Entry)
	}

	return max(0, last-first+1)
}

// Totals returns the entries, messages and bytes that are currently stored.
func (ll LedgerList) Totals() (entries, messages, bytes int64) {
	for i := range ll.Len() {
		info := ll.At(i)
		entries += info.Entries()
		messages += info.Messages
		bytes += info.Bytes
	}

	return entries, messages, bytes
}

// PositionAfterBytes returns the position that is about that many bytes past after. It estimates
// from each ledger's average entry size and may include one extra entry.
func (ll LedgerList) PositionAfterBytes(after Position, bytes int64) Position {
	at := after
	for i := ll.Search(after.Ledger); i < ll.Len() && bytes > 0; i++ {
		info := ll.At(i)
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
func (ll LedgerList) Nth(p Position, n int64) (Position, bool) {
	for i := ll.Search(p.Ledger); i < ll.Len(); i++ {
		info := ll.At(i)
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
func (ll LedgerList) Split(r Range) iter.Seq[EntryRange] {
	return func(yield func(EntryRange) bool) {
		for i := ll.Search(r.First.Ledger); i < ll.Len() && ll.At(i).Ledger <= r.Last.Ledger; i++ {
			l := ll.At(i)
			first := Max(r.First, Position{l.Ledger, l.First})
			last := Min(r.Last, l.End())
			if !last.Less(first) && !yield(EntryRange{l.Ledger, first.Entry, last.Entry}) {
				return
			}
		}
	}
}
