package boltstore

// pulseOp belongs to no topic and changes nothing.
type pulseOp struct{ done func(error) }

// Pulse writes nothing: done runs when the committer has come to it, which shows that it gets
// on. Its error is edge.ErrClosing, or a failure that only a restart ends.
func (s *Store) Pulse(done func(error)) { s.queue.put(&pulseOp{done}) }

func (op *pulseOp) ledger() *ledger    { return nil }
func (op *pulseOp) size() int          { return 0 }
func (op *pulseOp) apply(*group) error { return nil }
func (op *pulseOp) finish(err error)   { op.done(err) }

func (op *pulseOp) admit(g *group) error {
	if g.store.committer.hopeless {
		return g.store.committer.failure()
	}
	return nil
}
