package mqtt

import (
	"wayside/edge"
	"wayside/edge/component"
	"wayside/edge/units"
)

// defaultQuotaKey is a value of the store that exists once the queues have fit the default of mqtt.queue_quota.
// The size of the queues cannot replace it, because a crash can leave them above their quota.
const defaultQuotaKey = "mqtt/default-quota"

// queueQuota returns the quota that a start would give to the queues of store. The default used to be half of
// storage.quota. Queues keep that until they fit the current default, so that an upgrade drops nothing.
func (c *Component) queueQuota(site *component.Site, store edge.Store) int64 {
	quota := c.Options(site).QueueQuota
	if c.opts.QueueQuota == 0 && store.Stats().QueueBytes > quota && !hasFitDefaultQuota(store) {
		return site.StorageQuota / 2
	}

	return quota
}

// adoptQueueQuota returns queueQuota, and records it if the queues fit the default. It does not wait for the disk.
func (c *Component) adoptQueueQuota(env *component.Env) int64 {
	quota := c.queueQuota(&env.Site, env.Store)
	if quota > c.Options(&env.Site).QueueQuota {
		env.Log.Info("the MQTT queues exceed the default of mqtt.queue_quota; using the former default for this run",
			"quota", units.HumanBytes(quota))
	} else if c.opts.QueueQuota == 0 && !hasFitDefaultQuota(env.Store) {
		env.Store.PutValue(defaultQuotaKey, []byte("1"), func(error) {}) // the next start writes it otherwise
	}

	return quota
}

// hasFitDefaultQuota returns false after a read error, because that drops nothing.
func hasFitDefaultQuota(store edge.Store) (found bool) {
	err := store.ScanValues(defaultQuotaKey, func(string, []byte) bool {
		found = true
		return false
	})

	return found && err == nil
}
