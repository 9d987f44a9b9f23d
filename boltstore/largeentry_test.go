package boltstore

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

// A large entry is copied once for the journal and once for the main file, and arrives intact.
func TestLargeEntriesAreCopiedOncePerFile(t *testing.T) {
	const entries, size = 4, 3 << 20
	o := testOptions(t)
	o.JournalBytes, o.JournalSegment = 256<<10, 64<<10
	s := mustOpen(t, o)
	l := mustLedger(t, s, "a", "c")
	var want []string
	for i := range entries {
		want = append(want, strings.Repeat(string(rune('a'+i))+"12345", size/6))
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	last := mustAppend(t, l, want...)[entries-1].Position // its segment stays in the journal
	for end := time.Now().Add(time.Minute); l.(*topicLog).CurrentView().FlushedTo.Less(last); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the entries were not moved to the main file")
		}
	}
	runtime.ReadMemStats(&after)
	// mustAppend makes one copy too.
	if copies := float64(after.TotalAlloc-before.TotalAlloc)/(entries*size) - 1; copies > 2.4 {
		t.Errorf("the store allocated %.1f times the size of the entries, want about 2", copies)
	}
	if !slices.Equal(texts(t, mustLedger(t, reopened(t, s, o), "a")), want) {
		t.Error("the stored entries differ from those appended")
	}
}
