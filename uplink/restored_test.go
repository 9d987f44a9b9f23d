package uplink

import (
	"path/filepath"
	"strings"
	"testing"

	"wayside/boltstore/fsck"
	"wayside/uplink/internal/shard"
	"wayside/wire/pulsarpb"
)

// backUp copies the data directory of a life that has ended.
func backUp(t *testing.T, dir string) (target string) {
	t.Helper()
	target = filepath.Join(t.TempDir(), "backup")
	i, err := fsck.Inspect(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer i.Close()
	if err := i.Backup(t.Context(), target, 0, nil); err != nil {
		t.Fatal(err)
	}
	return target
}

// What waited for one partition when a backup was made goes from there, though the others had
// had theirs.
func TestRestoredPartitions(t *testing.T) {
	cloud := startFakeCloud(t)
	cloud.set(func() { cloud.partitions = 3 })
	dir := filepath.Join(t.TempDir(), "data")
	l := beginLife(t, dir, testOptions(cloud.url(), Route{From: "in", To: "out"}))
	l.cloud = cloud
	l.keyed("in", 0, 60)
	l.expectPartitions("out", 3, 60) // while the topic is being divided no line may tell of a backlog
	l.drained()
	cloud.set(func() {
		cloud.refuse = func(topic string) (pulsarpb.ServerError, bool) {
			return pulsarpb.ServerError_ServiceNotReady, strings.HasSuffix(topic, "-partition-1")
		}
	})
	cloud.cut()
	l.keyed("in", 60, 120)
	others := 0
	for i := range 120 {
		if i < 60 || !(shard.Layout{{Partitions: 3}}).Owns(shard.ID{Partition: 1}, uint64(i), nil, keyIf(i)) {
			others++
		}
	}
	cloud.until(t, "the others to have theirs", func() bool {
		n := 0
		for _, held := range cloud.topics {
			for _, f := range held.frames {
				n += len(f.messages)
			}
		}
		return n == others
	})
	l.end()
	dir = backUp(t, dir)
	cloud.set(func() { cloud.refuse = nil })
	l = beginLife(t, dir, testOptions(cloud.url(), Route{From: "in", To: "out"}))
	l.cloud = cloud
	l.expectPartitions("out", 3, 120)
}

// keyIf is the key that keyed gives a message, nil for none.
func keyIf(i int) []byte {
	if i%3 == 0 {
		return nil
	}
	return []byte(keyOf(i))
}
