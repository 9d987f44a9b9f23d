package fsck

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// Finding describes an inconsistency in a data directory.
type Finding struct {
	Problem string // what is wrong
	Subject string // the affected file, topic or entries
	Advice  string // the consequence, and what the user can do
	// Repairable is true if boltstore.Repair, or starting the broker, handles the problem.
	Repairable bool
	// Note is true if the finding is informational and does not count as a problem.
	Note bool
}

// String formats the finding as one line.
func (f Finding) String() string {
	return edge.HideInternalNames(strings.Join([]string{f.Problem, f.Subject, f.Advice}, ": "))
}

const (
	adviceRepair   = "run wayside store repair, or start the broker to repair it automatically"
	adviceDataLost = "no action needed; intact entries remain available, and lost ones are listed separately"
	adviceSkipped  = "no action needed; these entries are lost and subscriptions skip them"
)

// CheckReport summarizes the result of Check.
type CheckReport struct {
	Topics   int // excludes hidden logs, which are verified too
	Entries  int64
	Problems int // findings other than notes
}

// Check verifies all data in the directory and calls report for each finding, in no particular
// order. It returns an error only if it cannot complete the check.
func (i *Inspection) Check(report func(Finding)) (CheckReport, error) {
	v := verifier{inspection: i, report: report}
	for _, f := range i.findings {
		v.add(f)
	}

	if i.tree == nil {
		return v.sum, nil
	}

	if err := v.checkVolumes(); err != nil {
		return v.sum, err
	}

	v.checkCatalog()
	v.total = i.Summary().Entries
	for _, t := range i.sortedTopics() {
		v.checkTopic(t)
	}

	for _, name := range i.setAside {
		if !i.isVolume(name) {
			v.add(Finding{Problem: "a damaged file was set aside", Subject: name,
				Advice: "delete it unless you want to recover data from it manually", Note: true})
		}
	}

	return v.sum, nil
}

// isVolume reports whether the named file is in use as a volume.
func (i *Inspection) isVolume(name string) bool {
	for _, v := range i.meta.Volumes {
		if v.Name == name {
			return true
		}
	}

	return false
}

// verifier holds the state of one call to Check.
type verifier struct {
	inspection *Inspection
	report     func(Finding)
	sum        CheckReport
	total      int64 // number of entries to verify
}

// countEntry counts a verified entry and reports progress.
func (v *verifier) countEntry() {
	v.sum.Entries++
	if v.inspection.Progress != nil {
		v.inspection.Progress(v.sum.Entries, v.total)
	}
}

func (v *verifier) add(f Finding) {
	if !f.Note {
		v.sum.Problems++
	}

	v.report(f)
}

// checkVolumes verifies the page structure of every volume.
func (v *verifier) checkVolumes() error {
	for n, vol := range v.inspection.meta.Volumes {
		f, err := vfs.Open(filepath.Join(v.inspection.dir, vol.Name))
		if errors.Is(err, os.ErrNotExist) {
			v.inspection.corrupt[n] = true
			continue // reported by findVolumes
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

		v.inspection.corrupt[n] = true
		if strings.Contains(vol.Name, format.SetAsideMark) {
			v.add(Finding{
				Problem: "a damaged file is in use as a volume",
				Subject: vol.Name,
				Advice:  "keep it; its entries are still served, and wayside store check says when it can be deleted",
				Note:    true,
			})
		} else {
			v.add(Finding{
				Problem: "a volume is damaged",
				Subject: fmt.Sprintf("%s, %v", vol.Name, err),
				Advice:  adviceDataLost,
			})
		}
	}

	return nil
}

// checkCatalog verifies the checksums of the catalog values.
func (v *verifier) checkCatalog() {
	root := v.inspection.tree.RootBucket()
	_ = format.ForEach(root.Bucket(format.BucketCatalog), func(k, stored []byte) { // corrupt pages have been reported
		_, err := format.ReadCatalogValue(root, k, stored)
		if err != nil || !format.CatalogValueIntact(k, stored) || format.RestorableLargeValue(root, k, stored) != nil {
			v.add(Finding{Problem: "a catalog value is damaged", Subject: fmt.Sprintf("%q", k),
				Advice: "start the broker; it restores the value from its copy or logs which setting to apply again"})
		}
	})
}

// checkTopic verifies the metadata, cursors, producers, properties and entries of a topic.
func (v *verifier) checkTopic(t *index.Topic) {
	name := "log " + t.Name.String()
	if !t.Name.IsHidden() {
		v.sum.Topics++
		name = "topic " + t.Name.String()
	}

	ts := v.inspection.loadTopic(t)
	if ts.err != nil {
		v.add(Finding{Problem: "a topic is partly unreadable", Subject: fmt.Sprintf("%s, %v", name, ts.err),
			Advice: "start the broker; it rebuilds the list of ledgers and reports any loss"})
	}

	for cursor, err := range ts.corrupt {
		f := Finding{
			Problem: "the cursor of a subscription is damaged",
			Subject: fmt.Sprintf("%s, subscription %s", name, cursor),
			Advice:  "no action needed; the subscription restarts at the earliest message",
		}
		if errors.Is(err, format.ErrPendingLost) {
			f.Problem = "the pending set of a subscription is damaged"
			f.Advice = "no action needed; acknowledged parts of batches are redelivered"
		}

		v.add(f)
	}

	_ = format.EachProducer(ts.bucket, t.Number, func(producer string, _ format.ProducerState, err error) {
		// corrupt pages have been reported
		if err != nil {
			v.add(Finding{
				Problem: "the deduplication state of a producer is damaged",
				Subject: fmt.Sprintf("%s, producer %s", name, producer),
				Advice:  "no action needed; messages that the producer resends may be stored twice",
			})
		}
	})
	if _, err := format.ReadProperties(ts.bucket, t.Number); err != nil {
		replaced := string(format.GetValue(format.LookupBucket(ts.bucket, format.BucketProperties),
			format.KeyValue)) == format.LostProperties
		v.add(Finding{
			Problem: "the properties of a topic are damaged",
			Subject: name,
			Advice:  "set them again",
			Note:    replaced,
		})
	}

	view := ts.reader.CurrentView()
	for n := range view.Ledgers.Len() {
		ledger := view.Ledgers.At(n)
		if ledger.Entries() == 0 {
			continue
		}

		whole := edge.Range{First: ledger.Start().Next(), Last: ledger.End()}
		whole.First.Entry = ledger.First
		reclaimed := format.GetValue(format.LookupBucket(ts.bucket, format.BucketLedgers),
			format.ReclaimedKey(ledger.Ledger)) != nil
		for part := range view.SplitAtFlushed(whole) {
			rc := rangeCheck{v: v, name: name, state: &ts, entries: part, reclaimed: reclaimed, file: view.File(n)}
			rc.run(view, n)
		}
	}
}

// rangeCheck verifies a range of one ledger that is stored entirely in one file or entirely in the
// journal.
type rangeCheck struct {
	v          *verifier
	name       string
	state      *topicState
	entries    edge.Range
	reclaimed  bool // acknowledged blocks were deleted from the ledger
	file       uint64
	unreadable bool       // the ledger's bucket cannot be read
	lost       edge.Range // lost entries that have not been reported yet
	next       edge.Position
}

// run verifies every entry in the range, which belongs to ledger n of view.
func (rc *rangeCheck) run(view *index.View, n int) {
	rc.next = rc.entries.First
	rc.lost = edge.Range{Last: edge.Earliest}
	err := rc.state.reader.ViewBlocks(view, n, rc.entries, func(src volume.BlockIter) error {
		return volume.EachBlock(src, rc.entries, func(blk *format.Block, covers edge.Range) error {
			rc.gap(covers.First)
			rc.checkBlock(blk, covers)
			return nil
		})
	})
	rc.unreadable = err != nil
	rc.gap(rc.entries.Last.Next())
	rc.reportLost()
}

// gap reports the entries from rc.next up to, but not including, upTo as missing.
func (rc *rangeCheck) gap(upTo edge.Position) {
	if !rc.next.Less(upTo) {
		return
	}

	missing := edge.Range{First: rc.next, Last: upTo.Before()}
	rc.next = upTo
	inJournal := !missing.First.Less(rc.state.reader.CurrentView().FlushedTo)
	damaged := rc.unreadable || rc.v.inspection.corrupt[rc.file]
	if damaged || inJournal || !rc.reclaimed {
		rc.addLost(missing)
		return
	}

	rc.v.add(Finding{
		Problem: "entries are missing",
		Subject: rc.describe(missing),
		Advice:  "no action needed; they were deleted after all subscriptions acknowledged them, or were lost earlier",
		Note:    true,
	})
}

func (rc *rangeCheck) checkBlock(blk *format.Block, covers edge.Range) {
	frames := blk.FramesFrom(covers.First.Entry)
	for rc.next.Entry <= covers.Last.Entry && frames.More() {
		f, ok := frames.ReadFrame()
		if !ok {
			upTo := edge.Position{Ledger: blk.Ledger, Entry: min(frames.NextEntry(), covers.Last.Entry+1)}
			rc.addLost(edge.Range{First: rc.next, Last: upTo.Before()})
			rc.next = upTo
			continue
		}

		if f.Entry < rc.next.Entry {
			continue
		}

		if _, err := blk.Decode(f); err != nil {
			rc.addLost(edge.Range{First: rc.next, Last: rc.next})
		} else {
			rc.v.countEntry()
		}

		rc.next = rc.next.Next()
	}
}

// addLost records lost entries, merging adjacent ranges into one finding.
func (rc *rangeCheck) addLost(r edge.Range) {
	if !rc.lost.Empty() && rc.lost.Last.Next() == r.First {
		rc.lost.Last = r.Last
		return
	}

	rc.reportLost()
	rc.lost = r
}

func (rc *rangeCheck) reportLost() {
	if rc.lost.Empty() {
		return
	}

	f := Finding{Problem: "entries are damaged", Subject: rc.describe(rc.lost), Advice: adviceSkipped}
	if rc.v.inspection.NeedsRepair() != nil {
		f.Advice = "the repair recovers those whose bytes are intact"
	}

	rc.v.add(f)
	rc.lost = edge.Range{Last: edge.Earliest}
}

func (rc *rangeCheck) describe(r edge.Range) string {
	return fmt.Sprintf("%s, ledger %d, entries %d to %d", rc.name, r.First.Ledger, r.First.Entry, r.Last.Entry)
}
