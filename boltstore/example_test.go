package boltstore_test

import (
	"fmt"
	"log"
	"os"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/edge"
)

var sensors = edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: "sensors"}

// This example stores three messages and reads them back.
func Example() {
	dir, err := os.MkdirTemp("", "boltstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	opts := boltstore.DefaultOptions()
	opts.Path = dir
	store, err := boltstore.Open(opts)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	topic, err := store.OpenLog(sensors, nil)
	if err != nil {
		log.Fatal(err)
	}

	// Append does not block. The callback runs once the message is on disk.
	readings := []string{"20.5", "20.7", "21.0"}
	synced := make(chan error, len(readings))
	for _, r := range readings {
		m := edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: []byte(r)}
		topic.Append(m, func(_ edge.Entry, err error) { synced <- err })
	}

	for range readings {
		if err := <-synced; err != nil {
			log.Fatal(err)
		}
	}

	result, err := topic.Read([]edge.Range{{First: edge.Earliest, Last: edge.Latest}}, 100, 1<<20)
	if err != nil {
		log.Fatal(err)
	}

	for _, e := range result.Entries {
		fmt.Printf("ledger %d, entry %d: %s\n", e.Position.Ledger, e.Position.Entry, e.Data)
	}

	// Output:
	// ledger 1, entry 0: 20.5
	// ledger 1, entry 1: 20.7
	// ledger 1, entry 2: 21.0
}

// This example saves a cursor with its pending set, and then inspects the stopped store.
func Example_pendingSet() {
	dir, err := os.MkdirTemp("", "boltstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	opts := boltstore.DefaultOptions()
	opts.Path = dir
	store, err := boltstore.Open(opts)
	if err != nil {
		log.Fatal(err)
	}

	topic, err := store.OpenLog(sensors, nil)
	if err != nil {
		log.Fatal(err)
	}

	for range 10 {
		topic.Append(edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: []byte("20.5")},
			func(edge.Entry, error) {})
	}

	// Entries 0 to 3 are acknowledged, and 4 to 6 are delivered. Without a callback, the cursor
	// is written with the topic's next commit, after the save interval, or by Close.
	topic.SaveCursor("dashboard", func() edge.CursorState {
		return edge.CursorState{
			MarkDelete: edge.Position{Ledger: 1, Entry: 3},
			Delivered:  []edge.EntryRange{{Ledger: 1, First: 4, Last: 6}},
		}
	}, nil)
	if err := store.Close(); err != nil {
		log.Fatal(err)
	}

	inspection, err := fsck.Inspect(dir)
	if err != nil {
		log.Fatal(err)
	}
	defer inspection.Close()

	summary := inspection.Summary()
	for _, p := range summary.Pending {
		fmt.Printf("%s: %d of %d entries pending\n", p.Subscription, p.Entries, summary.Entries)
	}

	// Output:
	// dashboard: 3 of 10 entries pending
}
