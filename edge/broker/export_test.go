package broker

import "time"

// RunMaintenance runs one maintenance round as if the time were now plus ahead.
func (b *Broker) RunMaintenance(ahead time.Duration) { b.monitor.runMaintenance(time.Now().Add(ahead)) }

// ClearCache empties the entry cache, so that the next read goes to the store.
func (b *Broker) ClearCache() { b.env.ClearCache() }
