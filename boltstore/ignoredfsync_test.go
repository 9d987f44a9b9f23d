package boltstore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/boltstore/disktest"
	"wayside/boltstore/internal/identity"
	"wayside/edge"
	"wayside/edge/frontend/mqtt/kvlog"
)

// lieDepth is the number of a file's last synced writes that the simulated device may lose.
const lieDepth = 40

// maxStartTime limits how long Open may take on these small corrupt stores.
const maxStartTime = 10 * time.Second

// TestIgnoredFsync simulates power cuts on a device that acknowledges fsync before the data is
// durable. Some of each file's last synced writes are lost or torn. That may lose data, and a lost
// tail may go unreported because it looks like an older state. The store must still:
//
//   - open promptly;
//   - serve only entries that were stored at their position;
//   - report gaps between entries to readers;
//   - reuse no position if it has detected corruption and the ID file is intact.
//
// WAYSIDE_LYING_CUTS sets the number of cuts.
func TestIgnoredFsync(t *testing.T) {
	cuts := envNumber("WAYSIDE_LYING_CUTS", 30)
	seed := uint64(envNumber("WAYSIDE_POWER_SEED", 1))
	total := powerCutStats{}
	perRecording := min(500, (cuts+1)/2)
	for round := uint64(0); cuts > 0; round++ {
		n := min(cuts, perRecording)
		cuts -= n
		d := disktest.NewDisk()
		d.LieDepth = lieDepth
		total.reliableIDFile = round%2 == 1
		if total.reliableIDFile {
			d.Reliable = identity.FileName
		}

		_, err := replayWithCuts(rand.New(rand.NewPCG(seed, round)), recordChild(t), n, d, total.verify)
		if err != nil {
			t.Fatal(err)
		}
	}

	t.Logf("%+v", total)
	if total.Reported == 0 {
		t.Error("no cut caused detectable corruption")
	}
}

// powerCutStats counts the outcomes of power cuts.
type powerCutStats struct {
	Cuts, Reported, WithLoss, Silent, Reused int
	reliableIDFile                           bool // the ID file loses no synced writes
}

// verify checks the directory that a power cut has left, and counts the outcome.
func (st *powerCutStats) verify(dir string, model *crashModel) error {
	s, logged, err := openPromptly(dir)
	if err != nil {
		return err
	}
	defer s.Close()

	missing, err := model.verifyServed(s)
	reported := logged.damage(s)
	if err != nil && (reported == nil || !errors.Is(err, errUnreported)) {
		return errors.Join(err, reported)
	}

	st.Cuts++
	st.Reported += int(boolToInt(reported != nil))
	st.WithLoss += int(boolToInt(missing > 0))
	st.Silent += int(boolToInt(missing > 0 && reported == nil))
	if reused := model.checkReuse(s); reused != nil {
		st.Reused++
		if notes := s.Stats().RecoveryNotes; len(withoutPermanentNotes(notes)) > 0 && st.reliableIDFile {
			return fmt.Errorf("%w despite recovery notes %q", reused, notes)
		}
	}

	if err := s.Close(); err != nil {
		return err
	}

	again, _, err := openPromptly(dir)
	if err != nil {
		return fmt.Errorf("second start: %w", err)
	}

	if now, err := model.verifyServed(again); (err != nil && !errors.Is(err, errUnreported)) || now > missing {
		return errors.Join(fmt.Errorf("second start: %d entries are missing, previously %d", now, missing), err,
			again.Close())
	}

	if notes := withoutPermanentNotes(again.Stats().RecoveryNotes); len(notes) > 0 {
		return errors.Join(fmt.Errorf("second start: got recovery notes %q, want none", notes), again.Close())
	}

	return again.Close()
}

// withoutPermanentNotes removes the recovery notes about permanent losses that do not imply missing
// commits.
func withoutPermanentNotes(notes []string) []string {
	return slices.DeleteFunc(slices.Clone(notes), func(r string) bool {
		return strings.HasPrefix(r, "volume ") || strings.Contains(r, "lost because their metadata is damaged")
	})
}

func openPromptly(dir string) (*Store, *errorLog, error) {
	start := time.Now()
	s, logged, err := openWithErrorLog(dir)
	if took := time.Since(start); err == nil && took > maxStartTime {
		return nil, nil, errors.Join(fmt.Errorf("Open took %v", took), s.Close())
	}

	return s, logged, err
}

// verifyServed verifies that everything served was stored at that position, and that readers get a
// lost range for each entry missing before a topic's end. It returns the number of confirmed
// entries that are missing.
func (m *crashModel) verifyServed(s *Store) (missing int, err error) {
	var unreported error
	exists := map[string]bool{}
	for _, sum := range s.Summaries() {
		name := sum.Name.Local
		if name == crashTable {
			if err := verifyTableServed(s); err != nil {
				return 0, err
			}

			continue
		}

		exists[name] = true
		log, err := s.OpenLog(sum.Name, nil)
		if err != nil {
			if errors.Is(err, edge.ErrStorage) {
				continue // the topic is quarantined, which is reported
			}

			return 0, fmt.Errorf("%s: %w", name, err)
		}

		n, err := m.verifyTopicServed(log, name)
		missing += n
		if errors.Is(err, errUnreported) {
			unreported = fmt.Errorf("%s: %w", name, err)
			err = nil
		}

		if err := errors.Join(err, await(log.Close)); err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
	}

	for name, ct := range m.topics {
		if !exists[name] && !ct.deleting {
			missing += len(ct.entries)
		}
	}

	err = errors.Join(err, s.ScanValues("", func(key string, value []byte) bool {
		if _, ok := m.values[key]; ok && crashValueVersion(key, value) == 0 {
			err = fmt.Errorf("catalog value %s is invalid or belongs to another key: %.40q", key, value)
		}

		return err == nil
	}))

	return missing, errors.Join(err, unreported)
}

// verifyTableServed verifies that the table opens and that each of its values belongs to its key.
func verifyTableServed(s *Store) error {
	table, err := kvlog.Open(s, crashTable, kvlog.Options{})
	if err != nil {
		return err
	}

	table.Keys("", func(key string, _ int) bool {
		value, exists, getErr := table.Get(key)
		if err = getErr; exists && crashValueVersion(crashTableOwner(key), value) == 0 {
			err = fmt.Errorf("table key %s has a value that is invalid or belongs to another key: %.40q", key, value)
		}

		return err == nil
	})

	return errors.Join(err, table.Close(context.Background()))
}

func (m *crashModel) verifyTopicServed(log edge.Log, name string) (missing int, err error) {
	got, lost, err := collectServed(log)
	if err != nil {
		return 0, err
	}

	for _, e := range got {
		if string(e.Data) != crashData(name, e.Meta.SequenceID) {
			return 0, fmt.Errorf("entry %v has the wrong payload %.40q, want %q; ledgers %v",
				e.Position, e.Data, m.used[e.Position], log.Ledgers())
		}

		was := strings.Fields(m.used[e.Position])
		if len(was) > 0 && (was[0] != name || was[2] != fmt.Sprint(e.Meta.SequenceID)) {
			return 0, fmt.Errorf("entry %v has sequence ID %d, want %v", e.Position, e.Meta.SequenceID, was)
		}
	}

	var unreported error
	if ct := m.topics[name]; ct != nil && !ct.deleting {
		missing, unreported = ct.missing(log, got, lost)
	}

	states, err := log.Cursors()
	if err != nil {
		return missing, err
	}

	for cursor, state := range states {
		if of := state.Properties["of"]; of != "" && of != name+" "+cursor {
			return missing, fmt.Errorf("cursor %s has the state of %s", cursor, of)
		}
	}

	if value, err := log.Properties(); err == nil && value != nil && crashValueVersion(name, value) == 0 {
		return missing, fmt.Errorf("properties are invalid or belong to another topic: %.40q", value)
	}

	return missing, unreported
}

// missing counts the confirmed entries that are not served. It returns errUnreported if one before
// the topic's end is not in a lost range.
func (ct *crashTopic) missing(log edge.Log, got []edge.Entry, lost []edge.Range) (n int, err error) {
	at := map[edge.Position]bool{}
	for _, e := range got {
		at[e.Position] = true
	}

	end := log.Ledgers().End()
	for _, e := range ct.entries {
		if at[e.Position] || e.Position.Less(ct.trimmed) {
			continue
		}

		n++
		reported := false

		for _, r := range lost {
			reported = reported || (!e.Position.Less(r.First) && !r.Last.Less(e.Position))
		}

		if !reported && !end.Less(e.Position) {
			err = fmt.Errorf("%w: entry %v, topic end %v, lost ranges %v", errUnreported, e.Position, end, lost)
		}
	}

	return n, err
}

// errUnreported indicates a gap that was not reported to readers.
var errUnreported = errors.New("missing entry is not in a lost range")

// collectServed returns all readable entries and all lost ranges of a topic.
func collectServed(log edge.Log) (all []edge.Entry, lost []edge.Range, err error) {
	next := edge.Earliest
	for {
		res, err := log.Read([]edge.Range{{First: next, Last: edge.Latest}}, 500, 1<<20)
		if err != nil {
			return nil, nil, err
		}

		if len(res.Entries)+len(res.Lost) == 0 {
			return all, lost, nil
		}

		all = append(all, res.Entries...)
		lost = append(lost, res.Lost...)
		before := next
		for _, e := range res.Entries {
			next = edge.Max(next, e.Position.Next())
		}

		for _, r := range res.Lost {
			next = edge.Max(next, r.Last.Next())
		}

		if next == before {
			return nil, nil, fmt.Errorf("read at %v made no progress", next)
		}
	}
}

// checkReuse appends to every topic and returns an error if a position is reused.
func (m *crashModel) checkReuse(s *Store) error {
	for name := range m.topics {
		log, err := s.OpenLog(crashLogName(name), nil)
		if err != nil {
			continue
		}

		e, err := appendCrash(log, name, 1<<20)
		if err == nil {
			if was, ok := m.used[e.Position]; ok {
				err = fmt.Errorf("%s: position %v was already used for %q", name, e.Position, was)
			}

			m.used[e.Position] = fmt.Sprint(name, " ", log.IncarnationID(), " ", int64(1<<20))
		}

		if err := errors.Join(err, await(log.Close)); err != nil {
			return err
		}
	}

	return nil
}
