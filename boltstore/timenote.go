package boltstore

// The last known time lies in the side file of ids, where a note is one page. It is all that a
// broker without work writes; as a value it would be a transaction of bbolt's, two pages to five.

// timeAt is where a page of that file has it, sealed.
const timeAt = 256

// NotedTime implements edge.TimeNotes.
func (s *Store) NotedTime() int64 { return s.ids.time.Load() }

// NoteTime implements edge.TimeNotes.
func (s *Store) NoteTime(ms int64, done func(error)) { s.queue.put(&timeOp{ms, done}) }

// timeOp takes no part in its group's commit.
type timeOp struct {
	ms   int64
	done func(error)
}

func (op *timeOp) ledger() *ledger    { return nil }
func (op *timeOp) size() int          { return 0 }
func (op *timeOp) apply(*group) error { return nil }
func (op *timeOp) finish(err error)   { answer(op.done, err) }

func (op *timeOp) admit(g *group) error {
	i := g.store.ids
	i.time.Store(op.ms)
	return i.write(i.end, i.main)
}
