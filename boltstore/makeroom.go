package boltstore

// MakeRoom implements edge.Store.
func (s *Store) MakeRoom(done func(error)) {
	s.Pulse(func(err error) {
		if err != nil {
			done(err)
			return
		}

		s.committer.roomRequests = append(s.committer.roomRequests, done)
	})
}

// makeRoom serves the calls of MakeRoom. It runs the steps that would otherwise wait for their intervals and backoffs.
// Appends wait meanwhile, which is better than being rejected for lack of this space.
func (c *committer) makeRoom() {
	requests := c.roomRequests
	c.roomRequests = nil

	c.commitOps(c.store.queue.take(c.store.opts.BatchBytes, 0))
	c.commitAllTrims()

	if c.failure() == nil {
		c.store.reclaimer.reclaimAll()
		c.store.checkpointer.releaseSegment()
	}

	for _, done := range requests {
		done(c.failure())
	}
}

// commitAllTrims commits the deferred trims that may run.
func (c *committer) commitAllTrims() {
	for {
		ops, saves := c.store.queue.takeTrims(c.trimTopics.Get())
		c.commitOps(ops, saves)

		if len(ops) == 0 {
			return
		}
	}
}
