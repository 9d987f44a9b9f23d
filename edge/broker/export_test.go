package broker

import "time"

// RunMaintenance runs one maintenance round as if the time were now plus ahead.
func (b *Broker) RunMaintenance(ahead time.Duration) {
	done := make(chan struct{})
	b.monitor.calls <- func() {
		b.monitor.runMaintenance(time.Now().Add(ahead))
		close(done)
	}
	<-done
}

// ClearCache empties the entry cache, so that the next read goes to the store.
func (b *Broker) ClearCache() { b.env.ClearCache() }
