package edge

import "slices"

// StoreView reads a store on which no broker runs, and changes nothing. Its methods wait for the disk, and are not safe
// for concurrent use. An unknown log is like an empty one.
type StoreView interface {
	// Logs returns the names of all logs, including those that are not topics.
	Logs() []TopicName
	// Cursors returns the saved cursors of a log, by subscription name.
	Cursors(log TopicName) (map[string]CursorState, error)
	// Value returns a value of the store's KV, or nil.
	Value(key string) ([]byte, error)
	// Scan calls visit for each readable entry of a log, in order, until visit returns false.
	Scan(log TopicName, visit func(Position, EntryMetadata) bool) error
	// ReadEach calls visit, in order, with each readable entry for which want returns true. visit must not modify it.
	ReadEach(log TopicName, want func(Position, EntryMetadata) bool, visit func(*Entry)) error
}

// HasInBacklog reports whether the entry at p is not fully acknowledged, and not after the end of a suspended cursor.
func (s *CursorState) HasInBacklog(p Position) bool {
	if !s.MarkDelete.Less(p) || CursorEnd(s.Properties).Less(p) {
		return false
	}

	covers := func(r EntryRange) bool { return !p.Less(r.Start()) && !r.End().Less(p) }

	return !slices.ContainsFunc(s.IndividuallyAcked, covers)
}
