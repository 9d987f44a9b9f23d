package pulsar

// pendingSeek is a seek or unsubscribe in progress. A later SUBSCRIBE to the same subscription on
// the same connection waits for it.
type reset struct {
	by   *consumer
	done <-chan struct{}
}

// addPendingSeek records the request that c queued last, and drops finished ones.
func (s *session) noteReset(c *consumer) {
	running := s.resets[:0]
	for _, r := range s.resets {
		select {
		case <-r.done:
		default:
			running = append(running, r)
		}
	}
	clear(s.resets[len(running):])
	s.resets = append(running, reset{c, c.line})
}

// pendingSeeksOf returns the requests that the new consumer c must wait for.
func (s *session) resetsOf(c *consumer) (running []<-chan struct{}) {
	for _, r := range s.resets {
		if r.by.topic == c.topic && r.by.name == c.name {
			running = append(running, r.done)
		}
	}
	return running
}
