package boltstore

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"go.etcd.io/bbolt"
)

// uptimeStep is how often the uptime is written at most, seconds.
const uptimeStep = 60

// volumeMeta is a read-only file that holds ledgers.
type volumeMeta struct {
	number  uint64
	ledgers int64  // that are still listed by some topic
	bytes   int64  // of entries in these
	name    string // of the file in the directory
}

// unknownLedgers is the count of a volume whose own is damaged: it stays.
const unknownLedgers = 1 << 40

func (v *volumeMeta) encode() []byte {
	b := binary.AppendVarint(binary.AppendVarint(nil, v.ledgers), v.bytes)
	return appendCRC(appendBytes(b, v.name))
}

func decodeVolume(number uint64, value []byte) (volumeMeta, error) {
	b, err := checkCRC(value)
	if err != nil {
		return volumeMeta{}, fmt.Errorf("volume %d: %w", number, err)
	}
	d := decoder{b: b}
	v := volumeMeta{number: number, ledgers: d.varint(), bytes: d.varint(), name: string(d.bytes())}
	return v, d.err()
}

func putNumber(b *bbolt.Bucket, key []byte, n int64) error {
	return putValue(b, key, appendCRC(binary.AppendVarint(nil, n)))
}

// getNumber reads a number. One that is missing or corrupt is 0.
func getNumber[B bucketReader[B]](b B, key []byte) int64 {
	n, err := decodeNumber(getValue(b, key))
	if err != nil {
		return 0
	}
	return n
}

// storeMeta is the content of the meta bucket.
type storeMeta struct {
	version    int64
	lease      int64  // ledger IDs below it may have been used
	uptime     int64  // in seconds
	checkpoint uint64 // last journal record whose state is in the file
	renew      bool   // all topics need new incarnation IDs
	volumes    map[uint64]*volumeMeta
	corrupt    []uint64 // volumes whose metadata is corrupt; they count as holding unknownLedgers
}

// readStoreMeta reads the meta bucket, which may be nil. Missing and corrupt numbers are 0.
func readStoreMeta[B bucketReader[B]](b B) (storeMeta, error) {
	m := storeMeta{
		version:    getNumber(b, keyFormat),
		lease:      getNumber(b, keyLease),
		uptime:     getNumber(b, keyUptime),
		checkpoint: uint64(getNumber(b, keyCheckpoint)),
		renew:      getValue(b, keyRenewIncarnations) != nil,
		volumes:    map[uint64]*volumeMeta{},
	}
	err := forEach(b, func(k, value []byte) {
		k, isVolume := bytes.CutPrefix(k, prefixVolume)
		n, ok := parseNumberKey(k)
		if !isVolume || !ok {
			return
		}
		v, err := decodeVolume(n, value)
		if err != nil {
			v, m.corrupt = volumeMeta{number: n, ledgers: unknownLedgers, name: fileName(n)}, append(m.corrupt, n)
		}
		m.volumes[n] = &v
	})
	return m, err
}

func decodeNumber(v []byte) (int64, error) {
	b, err := checkCRC(v)
	if err != nil {
		return 0, err
	}
	d := decoder{b: b}
	n := d.varint()
	return n, d.err()
}

// writeMeta brings the numbers that have moved into a transaction.
func (c *committer) writeMeta(tx *bbolt.Tx) error {
	b := tx.Bucket(bucketMeta)
	if c.store.ids.leaseEnd != c.savedLease {
		if err := putNumber(b, keyLease, c.store.ids.leaseEnd); err != nil {
			return err
		}
	}
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		return putNumber(b, keyUptime, up)
	}
	return nil
}

// markMetaSaved remembers what a durable commit holds of them.
func (c *committer) markMetaSaved() {
	c.savedLease = c.store.ids.leaseEnd
	if up := c.store.uptime(); up >= c.savedUptime+uptimeStep {
		c.savedUptime = up
	}
}
