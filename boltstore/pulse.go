package boltstore

// pingOp belongs to no topic and changes nothing.
type pingOp struct{ done func(error) }

// Pulse writes nothing: done runs when the committer has come to it, which shows that it gets
// on. Its error is edge.ErrClosing, or a failure that only a restart ends.
func (s *Store) Pulse(done func(error)) { s.queue.put(&pingOp{done}) }

func (op *pingOp) log() *topicLog           { return nil }
func (op *pingOp) size() int                { return 0 }
func (op *pingOp) apply(*commitBatch) error { return nil }
func (op *pingOp) finish(err error)         { op.done(err) }

func (op *pingOp) prepare(g *commitBatch) error {
	if g.store.committer.fatal {
		return g.store.committer.failure()
	}
	return nil
}
