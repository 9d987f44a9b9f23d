package boltstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"wayside/edge"
)

// version is the only on-disk format that this build reads and writes.
const version = 4

// errFormat reports a data directory in an unsupported on-disk format. The directory has not
// been changed.
var errFormat = errors.New("unsupported store format")

// checkVersion returns errFormat, with advice, unless version is supported. A version of 0
// stands for one of those that did not record their number in every file.
func checkVersion(v int64) error {
	if v == version {
		return nil
	}
	found := "an older format"
	if v != 0 {
		found = fmt.Sprint("format ", v)
	}
	return fmt.Errorf("%w: found %s, this build needs format %d; drain the data directory with the build that wrote it, then start with an empty one", errFormat, found, version)
}

// Top-level buckets. Numbers in keys are 8 bytes, big endian, so that they sort.
//
// The redundant copies are siblings rather than children of one bucket, so that no single
// page leads to both.
var (
	bucketMeta          = []byte("meta")           // store-wide values, under the keys below
	bucketCatalog       = []byte("catalog")        // key → value of edge.KV
	bucketCatalogMirror = []byte("catalog-mirror") // a second copy of catalog
	bucketCatalogLarge  = []byte("catalog-large")  // key/value: catalog values above 1 KiB
	bucketTopics        = []byte("topics")         // topic number → the topic's bucket
	bucketTopicMeta     = []byte("topic-meta")     // topic number → topic metadata
	bucketDeleted       = []byte("deleted")        // topic number [topicLog ID] → nothing: buckets to purge
)

// rootBuckets lists the buckets of every data file.
var rootBuckets = [][]byte{bucketMeta, bucketCatalog, bucketCatalogMirror, bucketCatalogLarge, bucketTopics, bucketTopicMeta, bucketDeleted}

// Keys in the meta bucket.
var (
	keyFormat            = []byte("format")             // the on-disk format
	keyLease             = []byte("ledger-id-lease")    // ledger IDs below it may have been used
	keyUptime            = []byte("uptime")             // seconds that brokers have run on this store
	keyCheckpoint        = []byte("checkpoint")         // last journal record whose state is in this file
	keyRenewIncarnations = []byte("renew-incarnations") // present until all topics have new incarnation IDs
	prefixVolume         = []byte("volume/")            // followed by a file number → volume metadata
)

// Contents of topics/<n>.
var (
	keyTopicMeta     = []byte("meta")       // a second copy of the topic metadata
	bucketLedgers    = []byte("ledgers")    // ledger ID → metadata of a closed ledger
	bucketBlocks     = []byte("blocks")     // ledger ID/first entry ID/value → block of entries
	bucketCursors    = []byte("cursors")    // subscription → mark-delete position, acknowledged ranges
	bucketPending    = []byte("pending")    // subscription → delivered ranges, ack sets, redelivery counts
	bucketProducers  = []byte("producers")  // producer name → deduplication state
	bucketProperties = []byte("properties") // value → the topic's properties
)

// topicSubBuckets lists the buckets that every topic has. The blocks bucket is created on demand.
var topicSubBuckets = [][]byte{bucketLedgers, bucketCursors, bucketPending, bucketProducers, bucketProperties}

// Suffixes of keys in the ledgers bucket, after the ledger ID.
const (
	suffixLost      = ".lost"      // entries that have been reported as lost
	suffixReclaimed = ".reclaimed" // acknowledged entries that were deleted to free space
)

var (
	// keyValue is the only key of a bucket that holds a single value. bbolt rewrites a whole
	// leaf when one of its values changes, so a large value gets a bucket of its own.
	keyValue = []byte("value")
	// keyHead holds the header of a cursor or pending set that is split into pages.
	keyHead = []byte("head")
)

// appendFill packs buckets whose keys only rise.
const appendFill = 1.0

// numberKey returns the key for a topic number, a file number or an entry ID.
func numberKey(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// ledgerKey returns the key of a ledger in the ledgers and blocks buckets.
func ledgerKey(id int64) []byte { return numberKey(uint64(id)) }

func lostKey(id int64) []byte { return append(ledgerKey(id), suffixLost...) }

func reclaimedKey(id int64) []byte { return append(ledgerKey(id), suffixReclaimed...) }

func volumeKey(n uint64) []byte { return slices.Concat(prefixVolume, numberKey(n)) }

// parseNumberKey is the inverse of number.
func parseNumberKey(key []byte) (uint64, bool) {
	if len(key) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(key), true
}

// bucketReader is the read-only API that a bbolt bucket shares with a bucket that is read
// without a memory map. It lets the running store and the offline tools use the same loaders.
type bucketReader[B any] interface {
	comparable
	Get(key []byte) []byte
	Bucket(key []byte) B
	ForEach(fn func(k, v []byte) error) error
}

// lookupBucket returns the bucket at a path below b, or nil if b or a bucket on the path is nil.
func lookupBucket[B bucketReader[B]](b B, path ...[]byte) B {
	var none B
	for _, key := range path {
		if b != none {
			b = b.Bucket(key)
		}
	}
	return b
}

// getValue is like b.Get, but treats a nil bucket as empty.
func getValue[B bucketReader[B]](b B, key []byte) []byte {
	var none B
	if b == none {
		return nil
	}
	return b.Get(key)
}

// forEach is like b.ForEach, but treats a nil bucket as empty.
func forEach[B bucketReader[B]](b B, fn func(k, v []byte)) error {
	var none B
	if b == none {
		return nil
	}
	return b.ForEach(func(k, v []byte) error {
		fn(k, v)
		return nil
	})
}

// rootBucket returns the bucket that holds the top-level buckets of tx.
func rootBucket(tx *bbolt.Tx) *bbolt.Bucket { return tx.Cursor().Bucket() }

// topicBucket returns the bucket of topic n, or nil.
func topicBucket(tx *bbolt.Tx, n uint64) *bbolt.Bucket {
	return lookupBucket(tx.Bucket(bucketTopics), numberKey(n))
}

// ensureBucket returns the bucket at a path below b, and creates what is missing of the path.
// It replaces a value that corruption has left in place of a bucket.
func ensureBucket(b *bbolt.Bucket, path ...[]byte) (*bbolt.Bucket, error) {
	for _, key := range path {
		next, err := b.CreateBucketIfNotExists(key)
		if errors.Is(err, berrors.ErrIncompatibleValue) {
			if err = b.Delete(key); err == nil {
				next, err = b.CreateBucket(key)
			}
		}
		if err != nil {
			return nil, err
		}
		b = next
	}
	return b, nil
}

// putValue is like b.Put, but replaces a bucket that corruption has left in place of the value.
func putValue(b *bbolt.Bucket, key, value []byte) error {
	err := b.Put(key, value)
	if errors.Is(err, berrors.ErrIncompatibleValue) {
		if err = b.DeleteBucket(key); err == nil {
			err = b.Put(key, value)
		}
	}
	return err
}

// deleteKey deletes a value or a nested bucket. b may be nil.
func deleteKey(b *bbolt.Bucket, key []byte) error {
	switch {
	case b == nil:
		return nil
	case b.Bucket(key) != nil:
		return b.DeleteBucket(key)
	}
	return b.Delete(key)
}

// makeTopicBucket creates what is missing of the bucket of topic n.
func makeTopicBucket(tx *bbolt.Tx, n uint64) (*bbolt.Bucket, error) {
	b, err := ensureBucket(rootBucket(tx), bucketTopics, numberKey(n))
	for _, key := range topicSubBuckets {
		if err == nil {
			_, err = ensureBucket(b, key)
		}
	}
	return b, err
}

// unshareTopics makes tx rewrite the first page of the topics bucket, through which all topics
// are reached. The two states of a bbolt file then never share that page, so the older state
// can be served if the page is corrupt.
func unshareTopics(tx *bbolt.Tx) error {
	b := tx.Bucket(bucketTopics)
	if b == nil {
		return fmt.Errorf("no topics bucket: %w", edge.ErrCorrupt)
	}
	return b.SetSequence(uint64(tx.ID()))
}

// blocksPath returns the path from the root to the bucket with the blocks of a ledger.
func blocksPath(topic uint64, ledger int64) [][]byte {
	return [][]byte{bucketTopics, numberKey(topic), bucketBlocks, ledgerKey(ledger)}
}
