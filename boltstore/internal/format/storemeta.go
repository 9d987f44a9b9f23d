package format

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"go.etcd.io/bbolt"

	"wayside/edge/varint"
)

// VolumeMeta describes a volume, a read-only file that holds ledgers.
type VolumeMeta struct {
	Number  uint64
	Ledgers int64  // number of ledgers that topics still refer to
	Bytes   int64  // size of the entries in these ledgers
	Name    string // file name in the data directory
}

// UnknownLedgers is the ledger count of a volume whose metadata is corrupt. It is so high that the
// volume is never deleted.
const UnknownLedgers = 1 << 40

// Encode returns the encoded metadata with a checksum.
func (v *VolumeMeta) Encode() []byte {
	b := binary.AppendVarint(binary.AppendVarint(nil, v.Ledgers), v.Bytes)
	return AppendCRC(varint.AppendBytes(b, v.Name))
}

func decodeVolume(number uint64, value []byte) (VolumeMeta, error) {
	b, err := CheckCRC(value)
	if err != nil {
		return VolumeMeta{}, fmt.Errorf("volume %d: %w", number, err)
	}

	d := newDecoder(b)
	v := VolumeMeta{Number: number, Ledgers: d.Int(), Bytes: d.Int(), Name: string(d.bytes())}

	return v, d.err()
}

// AddLedger counts lm if it has entries in the volume.
func (v *VolumeMeta) AddLedger(lm *LedgerMeta) {
	if lm.File == v.Number && lm.Info.Entries() > 0 {
		v.Ledgers++
		v.Bytes += lm.Info.Bytes
	}
}

// PutNumber writes a number with a checksum.
func PutNumber(b *bbolt.Bucket, key []byte, n int64) error {
	return PutValue(b, key, AppendCRC(binary.AppendVarint(nil, n)))
}

// DecodeNumber decodes a value that PutNumber wrote.
func DecodeNumber(v []byte) (int64, error) {
	b, err := CheckCRC(v)
	if err != nil {
		return 0, err
	}

	d := newDecoder(b)
	n := d.Int()

	return n, d.err()
}

// getNumber reads a number. It returns 0 if the number is missing or corrupt.
func getNumber[B BucketReader[B]](b B, key []byte) int64 {
	n, err := DecodeNumber(GetValue(b, key))
	if err != nil {
		return 0
	}

	return n
}

// RequestRenewal records in the meta bucket that all topics need new incarnation IDs.
func RequestRenewal(tx *bbolt.Tx) error {
	return PutNumber(tx.Bucket(BucketMeta), KeyRenewIncarnations, 1)
}

// StoreMeta is the content of the meta bucket.
type StoreMeta struct {
	Version    int64
	Lease      int64  // ledger IDs below it may have been used
	Uptime     int64  // the time that brokers have run on the store, in seconds
	Checkpoint uint64 // last journal record whose state is in the file
	Ceiling    int64  // bytes of data that last had room below the headroom
	Renewal    bool   // see RequestRenewal
	Volumes    map[uint64]*VolumeMeta
	Corrupt    []uint64 // volumes whose metadata is corrupt; they count as holding UnknownLedgers
	// Misplaced maps the numbers in corrupt keys to those of the volumes that their values name.
	Misplaced map[uint64]uint64
}

// ReadStoreMeta reads the meta bucket, which may be nil. Missing and corrupt numbers are 0.
func ReadStoreMeta[B BucketReader[B]](b B) (StoreMeta, error) {
	m := StoreMeta{
		Version:    getNumber(b, KeyFormat),
		Lease:      getNumber(b, KeyLease),
		Uptime:     getNumber(b, KeyUptime),
		Checkpoint: uint64(getNumber(b, KeyCheckpoint)),
		Ceiling:    getNumber(b, KeyCeiling),
		Renewal:    GetValue(b, KeyRenewIncarnations) != nil,
		Volumes:    map[uint64]*VolumeMeta{},
		Misplaced:  map[uint64]uint64{},
	}
	err := ForEach(b, func(k, value []byte) {
		k, isVolume := bytes.CutPrefix(k, prefixVolume)
		n, ok := ParseNumberKey(k)
		if !isVolume || !ok {
			return
		}

		v, err := decodeVolume(n, value)
		if err != nil {
			v = VolumeMeta{Number: n, Ledgers: UnknownLedgers, Name: FileName(n)}
			m.Corrupt = append(m.Corrupt, n)
		}

		if named, _, ok := ParseFileName(v.Name); ok && named != n { // the name has a checksum, the key has none
			v.Number = named
			v.Ledgers = UnknownLedgers
			m.Misplaced[n] = named
		}

		m.Volumes[v.Number] = &v
	})

	return m, err
}
