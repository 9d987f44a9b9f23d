package topic

import (
	"time"

	"wayside/edge/memory"
)

// Estimated sizes of objects in bytes, without their strings. They are measured on a 64-bit
// platform and include the share of the maps that hold the objects.
const (
	BaseBytes         = 1800
	subscriptionBytes = 1600 // includes the largest dispatcher
)

// storedPropertiesBytes also counts the copies that the store makes to save the properties.
func storedPropertiesBytes(m map[string]string) int64 { return 2 * memory.PropertiesBytes(m) }

// Pin counts the topic's memory as pinned until the topic is unloaded.
func (t *Topic) Pin() { t.env.limiter.Pin(t.account) }

func (t *Topic) isPinned() bool { return t.env.limiter.IsPinned(t.account) }

// admitClient refuses a new client of t if memory.Account.AdmitUser does. It leaves room for n more
// bytes if it can, and may wait while idle topics are unloaded.
func (t *Topic) admitClient(o *memory.Owner, n int64, object string) error {
	t.env.Host.Reclaim(n, t)
	if t.account.AdmitUser(o) {
		return nil
	}

	return t.env.Pressure.Refuse(t.env.limiter.Objects(), object)
}

// admitGrowth returns an error unless o may add n bytes to the subscriptions of t.
func (t *Topic) admitGrowth(o *memory.Owner, n int64, object string) error {
	return t.env.Pressure.Refuse(t.account.Admit(o, memory.KindSubscriptions, n), object)
}

// MarkOpened records that a caller has just opened the topic; see MemoryUse.
func (t *Topic) MarkOpened() { t.lastOpened.Store(int64(time.Since(t.env.started))) }

// chargeLocked updates the topic's own charge. t.mu is held, or t is not shared yet.
func (t *Topic) chargeLocked() {
	if t.closed != nil {
		return
	}

	n := BaseBytes + int64(len(t.name.Local)) + storedPropertiesBytes(t.state.Properties) + t.dedup.table.Bytes()
	if t.index.Load() != nil {
		n += indexBytes
	}

	t.memory.Set(n)
}

// chargeLocked updates the subscription's charge.
func (s *Subscription) chargeLocked() {
	if s.closed != nil {
		s.memory.Release()
		return
	}

	before := s.memory.Bytes()
	s.memory.Set(s.fixedMemory + s.cursor.MemoryBytes() + bookmarkBytes(s.cursor) + s.txnAcks.pending.Bytes())
	if s.memory.Bytes() > before {
		s.topic.env.Pressure.RequestReclaim()
	}
}

// subscriptionMemory is the size of a subscription without acknowledgement state.
func subscriptionMemory(name string, properties map[string]string) int64 {
	return subscriptionBytes + 3*int64(len(name)) + storedPropertiesBytes(properties)
}

// MemoryUse returns the bytes that the topic and its subscriptions hold, and when the topic was last
// opened. The broker chooses the topics to unload by them.
func (t *Topic) MemoryUse() (bytes int64, opened time.Time) {
	return t.account.Used(), t.env.started.Add(time.Duration(t.lastOpened.Load()))
}
