package boltstore

import (
	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/format"
)

// uptimeStep is how often the uptime is written at most, seconds.
const uptimeStep = 60

// writeMeta brings the numbers that have moved into a transaction.
func (c *committer) writeMeta(tx *bbolt.Tx) error {
	b := tx.Bucket(format.BucketMeta)
	if c.store.ids.LeaseEnd != c.savedLease {
		if err := format.PutNumber(b, format.KeyLease, c.store.ids.LeaseEnd); err != nil {
			return err
		}
	}
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		return format.PutNumber(b, format.KeyUptime, up)
	}
	return nil
}

// markMetaSaved remembers what a durable commit holds of them.
func (c *committer) markMetaSaved() {
	c.savedLease = c.store.ids.LeaseEnd
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		c.savedUptime = up
	}
}
