package pulsar

// pendingSeek is a seek or unsubscribe in progress. A later SUBSCRIBE to the same subscription on
// the same connection waits for it.
type pendingSeek struct {
	consumer *consumer
	done     <-chan struct{}
}

// addPendingSeek records the request that c queued last, and drops finished ones.
func (h *consumerHandler) addPendingSeek(c *consumer) {
	running := h.pendingSeeks[:0]
	for _, r := range h.pendingSeeks {
		select {
		case <-r.done:
		default:
			running = append(running, r)
		}
	}
	clear(h.pendingSeeks[len(running):])
	h.pendingSeeks = append(running, pendingSeek{c, c.lastRequest})
}

// pendingSeeksOf returns the requests that the new consumer c must wait for.
func (h *consumerHandler) pendingSeeksOf(c *consumer) (running []<-chan struct{}) {
	for _, r := range h.pendingSeeks {
		if r.consumer.topic == c.topic && r.consumer.name == c.name {
			running = append(running, r.done)
		}
	}
	return running
}
