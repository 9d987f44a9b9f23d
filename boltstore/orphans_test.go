package boltstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"testing"

	"go.etcd.io/bbolt"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// TestDamagedIndexPageLosesNoEntries overwrites each page between the root of a file and the
// chunks of a ledger. Two topics have chunks of the same sizes and message indexes.
func TestDamagedIndexPageLosesNoEntries(t *testing.T) {
	o := testOptions(t)
	o.hooks.sync = func(*os.File) error { return nil }
	s := mustOpen(t, o)
	stored := map[string][]edge.Entry{}
	for _, topic := range []string{"a", "b"} {
		l := mustLedger(t, s, topic, "sub")
		for i := range 120 { // two leaves below a branch page
			stored[topic] = append(stored[topic], mustAppend(t, l, fmt.Sprintf("%s%1200d", topic, i))...)
			must(t, onCommitter(s, s.checkpointer.flushAll)) // one chunk for each append
		}
	}
	must(t, s.Close())
	drainJournal(t, o)
	var topicsPage, topicPage, blocksPage, branch uint64
	editMain(t, o, func(tx *bbolt.Tx) error {
		must(t, format.UnshareTopics(tx)) // as every commit of the store does
		b := format.TopicBucket(tx, 1)
		blocks := b.Bucket(format.BucketBlocks)
		topicsPage, topicPage = uint64(tx.Bucket(format.BucketTopics).Root()), uint64(b.Root())
		blocksPage, branch = uint64(blocks.Root()), uint64(blocks.Bucket(firstKey(blocks)).Root())
		return nil
	})
	file, err := os.ReadFile(mainPath(t, o.Path))
	must(t, err)
	p := file[branch*boltfile.PageSize:]
	flags, count := binary.NativeEndian.Uint16(p[8:]), int(binary.NativeEndian.Uint16(p[10:]))
	if flags != 1 || count < 2 {
		t.Fatalf("the ledger's root has flags %d and %d elements, want a branch page", flags, count)
	}
	pages := map[string]uint64{"topics": topicsPage, "topic": topicPage, "blocks": blocksPage, "branch": branch}
	for i := range count {
		pages[fmt.Sprint("leaf ", i)] = binary.NativeEndian.Uint64(p[boltPageHeader+i*boltElement+8:])
	}
	for name, id := range pages {
		t.Run(name, func(t *testing.T) {
			o := withPath(o, copyDir(t, o.Path))
			edit(t, mainPath(t, o.Path), func(b []byte) []byte {
				copy(b[id*boltfile.PageSize:], bytes.Repeat([]byte{0xFF}, boltfile.PageSize))
				return b
			})
			for range 2 {
				s := mustOpen(t, o)
				for topic, want := range stored {
					l := mustLedger(t, s, topic)
					for _, from := range []int{0, 60, 119} {
						wantEntries(t, l, want[from:])
					}
				}
				if d := s.Stats().Damage; d.Messages > 0 || d.Uncounted {
					t.Errorf("damage %+v, want no lost messages", d)
				}
				must(t, s.Close())
			}
		})
	}
}
