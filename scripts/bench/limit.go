package main

import (
	"fmt"
	"os"
	"syscall"
)

// ringBytes is the size of the file that serveLimit writes. The file is preallocated and
// overwritten in a circle, so that an fsync updates no file system metadata.
const ringBytes = 64 << 20

// serveLimit runs a null broker that writes and syncs each group of entries before it sends their
// receipts. It is the upper bound for a durable broker with this client, machine and disk.
func serveLimit(address, file string) error {
	f, err := os.OpenFile(file, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()

	for at := int64(0); at < ringBytes; at += 1 << 20 {
		if _, err := f.WriteAt(make([]byte, 1<<20), at); err != nil {
			return err
		}
	}

	if err := f.Sync(); err != nil {
		return err
	}

	var buf []byte
	at := int64(0)

	return serveGroups(address, maxGroup, func(group []pendingEntry) error {
		buf = buf[:0]
		for _, e := range group {
			buf = append(buf, e.body...)
		}

		if at+int64(len(buf)) > ringBytes {
			at = 0
		}

		if _, err := f.WriteAt(buf, at); err != nil {
			return err
		}

		at += int64(len(buf))

		return syscall.Fdatasync(int(f.Fd()))
	})
}

// maxGroup is the maximum number of entries in one group commit.
const maxGroup = 4096

type pendingEntry struct {
	body []byte
	done func()
}

// serveGroups runs a null broker that passes entries to store, in groups of at most limit, before
// it sends their receipts. It returns when store fails.
func serveGroups(address string, limit int, store func([]pendingEntry) error) error {
	queue := make(chan pendingEntry, maxGroup)
	failed := make(chan error, 2)
	go func() {
		failed <- serveNull(address, func(body []byte, done func()) { queue <- pendingEntry{body, done} })
	}()
	go func() { failed <- storeAll(queue, limit, store) }()

	return <-failed // the process then exits
}

func storeAll(queue <-chan pendingEntry, limit int, store func([]pendingEntry) error) error {
	group := make([]pendingEntry, 0, limit)
	for e := range queue {
		group = append(group[:0], e)
		for len(group) < limit && len(queue) > 0 {
			group = append(group, <-queue)
		}

		if err := store(group); err != nil {
			return fmt.Errorf("storing %d entries: %w", len(group), err)
		}

		for _, e := range group {
			e.done()
		}
	}

	return nil
}
