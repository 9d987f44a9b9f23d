package boltstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"testing"

	"go.etcd.io/bbolt"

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
		must(t, unshareTopics(tx)) // as every commit of the store does
		b := topicBucket(tx, 1)
		blocks := b.Bucket(bucketBlocks)
		topicsPage, topicPage = uint64(tx.Bucket(bucketTopics).Root()), uint64(b.Root())
		blocksPage, branch = uint64(blocks.Root()), uint64(blocks.Bucket(firstKey(blocks)).Root())
		return nil
	})
	file, err := os.ReadFile(mainPath(t, o.Path))
	must(t, err)
	p := file[branch*pageSize:]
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
				copy(b[id*pageSize:], bytes.Repeat([]byte{0xFF}, pageSize))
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

func TestLossBeforeARelinkedLedgerGetsAPlaceholder(t *testing.T) {
	open := ledgerMeta{info: edge.LedgerInfo{Ledger: 9, Last: -1, MessagesBefore: 30, EntriesBefore: 30}}
	list := rebuildLedgerList(&topicMeta{}, []ledgerMeta{open}, map[int64]*foundLedger{5: {file: 1, entries: 10, last: 9, begin: 20, end: 30}})
	if len(list) != 3 || list[0].file != noFile || list[0].info.Messages != 20 || list[1].info.Messages != 10 {
		t.Errorf("ledgers %+v, want a placeholder of 20 messages before the found ledger of 10", list)
	}
}
