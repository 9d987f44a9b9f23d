package main

import (
	"slices"
	"testing"
)

func TestStoreAllConfirmsInOrderAfterStoring(t *testing.T) {
	const entries, limit = 25, 10
	var stored, want []byte
	queue := make(chan pendingEntry, entries)
	for i := range entries {
		want = append(want, byte(i))
		queue <- pendingEntry{[]byte{byte(i)}, func() {
			if len(stored) <= i {
				t.Errorf("entry %d was confirmed with %d entries stored", i, len(stored))
			}
		}}
	}

	close(queue)
	err := storeAll(queue, limit, func(group []pendingEntry) error {
		if len(group) > limit {
			t.Errorf("got a group of %d entries, want at most %d", len(group), limit)
		}

		for _, e := range group {
			stored = append(stored, e.body...)
		}

		return nil
	})
	if err != nil || !slices.Equal(stored, want) {
		t.Errorf("stored %v, error %v; want %v", stored, err, want)
	}
}
