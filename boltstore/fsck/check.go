package fsck

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// Finding is something that is not as it should be in a data directory.
type Finding struct {
	Problem string // happened
	Subject string // which thing
	Advice  string // what to do
	// Repairable says that salvaging does something about it: a start would do the same.
	Repairable bool
	// Note says that nothing is damaged.
	Note bool
}

// String is the finding as one line.
func (f Finding) String() string { return strings.Join([]string{f.Problem, f.Subject, f.Advice}, ": ") }

const (
	adviceRepair  = "run wayside store repair, or start the broker, which does the same"
	adviceNothing = "nothing to do, what cannot be read is lost and the rest is served"
	adviceSkipped = "nothing to do, they are lost and subscriptions skip them"
)

// CheckReport counts what a check has read.
type CheckReport struct {
	Topics   int
	Entries  int64
	Problems int // findings that are no notes
}

// Check reads everything and tells what is not as it should be, in no special order. An
// error says that it could not go on.
func (i *Inspection) Check(progress func(Finding)) (CheckReport, error) {
	v := verifier{i: i, report: progress}
	for _, f := range i.findings {
		v.add(f)
	}
	if i.tree == nil {
		return v.sum, nil
	}
	if err := v.volumes(); err != nil {
		return v.sum, err
	}
	v.values()
	v.total = i.Summary().Entries
	for _, t := range i.sortedTopics() {
		v.topic(t)
	}
	for _, name := range i.setAside {
		if !i.isVolume(name) {
			v.add(Finding{Problem: "a damaged file was set aside", Subject: name, Advice: "delete it when nothing in it is missed any more", Note: true})
		}
	}
	return v.sum, nil
}

// isVolume reports whether a file serves as a volume.
func (i *Inspection) isVolume(name string) bool {
	for _, v := range i.meta.Volumes {
		if v.Name == name {
			return true
		}
	}
	return false
}

// verifier is one check under way.
type verifier struct {
	i      *Inspection
	report func(Finding)
	sum    CheckReport
	total  int64 // entries
}

// count notes an entry that was read.
func (v *verifier) count() {
	if v.sum.Entries++; v.i.Progress != nil {
		v.i.Progress(v.sum.Entries, v.total)
	}
}

func (v *verifier) add(f Finding) {
	if !f.Note {
		v.sum.Problems++
	}
	v.report(f)
}

// volumes walks the pages of every volume but for those known to be damaged.
func (v *verifier) volumes() error {
	for n, held := range v.i.meta.Volumes {
		f, err := os.Open(filepath.Join(v.i.dir, held.Name))
		if errors.Is(err, os.ErrNotExist) {
			v.i.corrupt[n] = true
			continue // it was told
		}
		if err != nil {
			return err
		}
		_, _, err = volume.NewestIntactState(f, nil)
		if cerr := f.Close(); cerr != nil {
			return cerr
		}
		if err == nil {
			continue
		}
		v.i.corrupt[n] = true
		if strings.Contains(held.Name, format.SetAsideMark) {
			v.add(Finding{Problem: "a damaged file serves as a volume", Subject: held.Name, Advice: "nothing, it goes with its last ledger", Note: true})
		} else {
			v.add(Finding{Problem: "a volume is damaged", Subject: fmt.Sprintf("%s, %v", held.Name, err), Advice: adviceNothing})
		}
	}
	return nil
}

// values verifies the broker's small values.
func (v *verifier) values() {
	root := v.i.tree.RootBucket()
	_ = format.ForEach(root.Bucket(format.BucketCatalog), func(k, stored []byte) { // corrupt pages have been reported
		if _, err := format.ReadCatalogValue(root, k, stored); err != nil || !format.CatalogValueIntact(k, stored) {
			v.add(Finding{Problem: "a value of the broker is damaged", Subject: fmt.Sprintf("%q", k), Advice: "start the broker: it restores the value from its copy, or logs what to set again"})
		}
	})
}

// topic verifies one with all that lies below it.
func (v *verifier) topic(t *index.Topic) {
	v.sum.Topics++
	name := "topic " + t.Name.String()
	p := v.i.loadTopic(t)
	if p.err != nil {
		f := Finding{Problem: "a topic cannot be read as a whole", Subject: fmt.Sprintf("%s, %v", name, p.err), Advice: adviceNothing}
		f.Repairable = v.i.MainFileCorrupt()
		v.add(f)
	}
	for cursor, err := range p.corrupt {
		f := Finding{Problem: "the state of a subscription is damaged", Subject: fmt.Sprintf("%s, subscription %s", name, cursor), Advice: "nothing, it starts again at the first message"}
		if errors.Is(err, format.ErrPendingLost) {
			f.Problem, f.Advice = "the pending set of a subscription is damaged", "nothing, acknowledged parts of batches are redelivered"
		}
		v.add(f)
	}
	_ = format.EachProducer(p.bucket, t.Number, func(producer string, _ format.ProducerState, err error) { // corrupt pages have been reported
		if err != nil {
			v.add(Finding{Problem: "the last sequence of a producer is damaged", Subject: fmt.Sprintf("%s, producer %s", name, producer), Advice: "nothing, what it sends again may be stored twice once"})
		}
	})
	if _, err := format.ReadProperties(p.bucket, t.Number); err != nil {
		replaced := string(format.GetValue(format.LookupBucket(p.bucket, format.BucketProperties), format.KeyValue)) == format.LostProperties
		v.add(Finding{Problem: "the properties of a topic are damaged", Subject: name, Advice: "set them again", Note: replaced})
	}
	w := p.reader.CurrentView()
	for n := range w.Ledgers.Len() {
		span := w.Ledgers.At(n)
		if span.Entries() == 0 {
			continue
		}
		whole := edge.Range{First: span.Start().Next(), Last: span.End()}
		whole.First.Entry = span.First
		reclaimed := format.GetValue(format.LookupBucket(p.bucket, format.BucketLedgers), format.ReclaimedKey(span.Ledger)) != nil
		for part := range w.SplitAtFlushed(whole) {
			e := rangeCheck{v: v, name: name, state: &p, part: part, reclaimed: reclaimed, file: w.File(n)}
			e.walk(w, n)
		}
	}
}

// rangeCheck is a piece of a ledger that lies whole in a file or whole in the journal.
type rangeCheck struct {
	v          *verifier
	name       string
	state      *topicState
	part       edge.Range
	reclaimed  bool // acknowledged chunks were deleted from the ledger
	file       uint64
	unreadable bool       // the ledger's bucket cannot be read
	lost       edge.Range // not told yet
	next       edge.Position
}

// walk reads every entry of it.
func (e *rangeCheck) walk(w *index.View, n int) {
	e.next, e.lost = e.part.First, edge.Range{Last: edge.Earliest}
	err := e.state.reader.ViewBlocks(w, n, e.part, func(src volume.BlockIter) error {
		return volume.EachBlock(src, e.part, func(c *format.Block, covers edge.Range) error {
			e.gap(covers.First)
			e.checkBlock(c, covers)
			return nil
		})
	})
	e.unreadable = err != nil
	e.gap(e.part.Last.Next())
	e.reportLost()
}

// gap tells what lies before a position and was not met.
func (e *rangeCheck) gap(upTo edge.Position) {
	if !e.next.Less(upTo) {
		return
	}
	hole := edge.Range{First: e.next, Last: upTo.Before()}
	e.next = upTo
	refs := !hole.First.Less(e.state.reader.CurrentView().FlushedTo)
	if e.unreadable || refs || !e.reclaimed || e.v.i.corrupt[e.file] {
		e.addLost(hole)
		return
	}
	e.v.add(Finding{Problem: "entries are not there", Subject: e.describe(hole), Advice: "nothing, their space was won back when every subscription had acknowledged them, or they were lost before", Note: true})
}

func (e *rangeCheck) checkBlock(c *format.Block, covers edge.Range) {
	walk := c.FramesFrom(covers.First.Entry)
	for e.next.Entry <= covers.Last.Entry && walk.More() {
		f, ok := walk.ReadFrame()
		if !ok {
			upTo := edge.Position{Ledger: c.Ledger, Entry: min(walk.NextEntry(), covers.Last.Entry+1)}
			e.addLost(edge.Range{First: e.next, Last: upTo.Before()})
			e.next = upTo
			continue
		}
		if f.Entry < e.next.Entry {
			continue
		}
		if _, err := c.Decode(f); err != nil {
			e.addLost(edge.Range{First: e.next, Last: e.next})
		} else {
			e.v.count()
		}
		e.next = e.next.Next()
	}
}

// addLost puts runs together before they are told.
func (e *rangeCheck) addLost(r edge.Range) {
	if !e.lost.Empty() && e.lost.Last.Next() == r.First {
		e.lost.Last = r.Last
		return
	}
	e.reportLost()
	e.lost = r
}

func (e *rangeCheck) reportLost() {
	if e.lost.Empty() {
		return
	}
	e.v.add(Finding{Problem: "entries are damaged", Subject: e.describe(e.lost), Advice: adviceSkipped})
	e.lost = edge.Range{Last: edge.Earliest}
}

func (e *rangeCheck) describe(r edge.Range) string {
	return fmt.Sprintf("%s, ledger %d, entries %d to %d", e.name, r.First.Ledger, r.First.Entry, r.Last.Entry)
}
