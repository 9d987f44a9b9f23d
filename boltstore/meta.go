package boltstore

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"go.etcd.io/bbolt"
)

// uptimeStep is how often the uptime is written at most, seconds.
const uptimeStep = 60

// volume is a read-only file that holds ledgers.
type volume struct {
	number  uint64
	ledgers int64  // that are still listed by some topic
	bytes   int64  // of entries in these
	name    string // of the file in the directory
}

// unknownLedgers is the count of a volume whose own is damaged: it stays.
const unknownLedgers = 1 << 40

func (v *volume) encode() []byte {
	b := binary.AppendVarint(binary.AppendVarint(nil, v.ledgers), v.bytes)
	return seal(appendText(b, v.name))
}

func decodeVolume(number uint64, value []byte) (volume, error) {
	b, err := unseal(value)
	if err != nil {
		return volume{}, fmt.Errorf("volume %d: %w", number, err)
	}
	d := decoder{b: b}
	v := volume{number: number, ledgers: d.varint(), bytes: d.varint(), name: string(d.text())}
	return v, d.err()
}

func putNumber(b *bbolt.Bucket, key []byte, n int64) error {
	return b.Put(key, seal(binary.AppendVarint(nil, n)))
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
	version int64
	lease   int64  // ledger IDs below it may have been used
	uptime  int64  // in seconds
	settled uint64 // last journal record whose state is in the file
	renew   bool   // all topics need new incarnation IDs
	volumes map[uint64]*volume
	corrupt []uint64 // volumes whose metadata is corrupt; they count as holding unknownLedgers
}

// readStoreMeta reads the meta bucket, which may be nil. Missing and corrupt numbers are 0.
func readStoreMeta[B bucketReader[B]](b B) (storeMeta, error) {
	m := storeMeta{
		version: getNumber(b, metaFormat),
		lease:   getNumber(b, metaLease),
		uptime:  getNumber(b, metaUptime),
		settled: uint64(getNumber(b, metaSettled)),
		renew:   getValue(b, metaRebirth) != nil,
		volumes: map[uint64]*volume{},
	}
	err := forEach(b, func(k, value []byte) {
		k, isVolume := bytes.CutPrefix(k, prefixVolume)
		n, ok := keyNumber(k)
		if !isVolume || !ok {
			return
		}
		v, err := decodeVolume(n, value)
		if err != nil {
			v, m.corrupt = volume{number: n, ledgers: unknownLedgers, name: fileName(n)}, append(m.corrupt, n)
		}
		m.volumes[n] = &v
	})
	return m, err
}

func decodeNumber(v []byte) (int64, error) {
	b, err := unseal(v)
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
	if c.store.ids.end != c.leaseNoted {
		if err := putNumber(b, metaLease, c.store.ids.end); err != nil {
			return err
		}
	}
	if up := c.store.uptime(); up >= c.uptimeNoted+uptimeStep {
		return putNumber(b, metaUptime, up)
	}
	return nil
}

// notedMeta remembers what a durable commit holds of them.
func (c *committer) notedMeta() {
	c.leaseNoted = c.store.ids.end
	if up := c.store.uptime(); up >= c.uptimeNoted+uptimeStep {
		c.uptimeNoted = up
	}
}
