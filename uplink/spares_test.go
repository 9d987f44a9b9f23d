package uplink

import (
	"sync"
	"testing"
	"time"

	"wayside/edge"
)

// lendingDisk reads into spares, and notes which entries have lost their memory to another.
type lendingDisk struct {
	edge.Store
	mu     sync.Mutex
	holder map[*byte]uint64 // index, by the first byte
	lost   map[uint64]bool
}

type lendingLedger struct {
	edge.Log
	disk *lendingDisk
}

func (d *lendingDisk) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	l, err := d.Store.OpenLog(name, reserved)
	if err != nil {
		return nil, err
	}
	return lendingLedger{l, d}, nil
}

func (l lendingLedger) ReadInto(_ []edge.Entry, spares *edge.Spares, want []edge.Range, entries, bytes int) (edge.ReadResult, error) {
	b, err := l.Read(want, entries, bytes)
	l.disk.mu.Lock()
	defer l.disk.mu.Unlock()
	for i := range b.Entries {
		e := &b.Entries[i]
		e.Data = spares.Copy(e.Data)
		if before, ok := l.disk.holder[&e.Data[0]]; ok {
			l.disk.lost[before] = true
		}
		l.disk.holder[&e.Data[0]] = e.Index
	}
	return b, err
}

// A producer that has failed may still have messages in its queues, and would send what is written over them.
func TestMemoryIsUsedAgainUnlessAFailedProducerHadIt(t *testing.T) {
	const messages, each = 3000, 5
	r := newRig(t, func(o *Options) { o.ReceiptTimeout = time.Minute })
	r.padding = 1000
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < messages; i += each {
		r.batch("in-a", i, i+each)
	}
	disk := &lendingDisk{holder: map[*byte]uint64{}, lost: map[uint64]bool{}}
	r.disk = func(s edge.Store) edge.Store { disk.Store = s; return disk }
	r.cloud.set(func() { r.cloud.judge = func(*stubSend) stubAnswer { return answerNothing } })
	r.restart(r.up.o) // nothing is in the broker's memory then
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	failed := uint64(0)
	for _, f := range r.cloud.frames(t, "out-a", 1) {
		failed += uint64(len(f.messages))
	}
	r.cloud.cut()
	r.cloud.set(func() { r.cloud.judge = nil })
	r.expect("out-a", messages)
	disk.mu.Lock()
	defer disk.mu.Unlock()
	if len(disk.lost) < messages/each/4 {
		t.Errorf("the memory of %d entries was used again", len(disk.lost))
	}
	for index := range failed {
		if disk.lost[index] {
			t.Errorf("entry %d was with a producer that failed, and is written over", index)
		}
	}
}
