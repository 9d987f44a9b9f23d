package boltstore

import (
	"bytes"
	"path/filepath"
	"testing"

	"wayside/edge"
)

// appendInOneCommit appends texts to each log, all in one commit.
func appendInOneCommit(t *testing.T, s *Store, texts map[edge.Log][]string) {
	must(t, onCommitter(s, func() error {
		for l, list := range texts {
			for _, text := range list {
				l.Append(edge.Message{Meta: edge.EntryMetadata{Messages: 1}, Data: []byte(text)},
					func(edge.Entry, error) {})
			}
		}

		return nil
	}))
	must(t, await(s.Pulse))
}

func TestDamagedByteLosesOnlyItsEntryOfASyncedCommit(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct{ followed, stopped, restarted bool }{
		"crash after a later commit": {followed: true},
		"stop after a later commit":  {followed: true, stopped: true},
		"last commit before a stop":  {stopped: true},
		"last commit of a segment":   {stopped: true, restarted: true},
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t)
			o.JournalBytes = 4 << 20
			s := mustOpen(t, o)
			a := mustOpenLog(t, s, "a", "c")
			b := mustOpenLog(t, s, "b", "c")
			appendInOneCommit(t, s, map[edge.Log][]string{a: {"before", "damaged", "after"}, b: {"other topic"}})

			if c.followed {
				mustAppend(t, mustOpenLog(t, s, "later", "c"), "later")
			}

			if c.stopped {
				must(t, s.Close())
			}

			if c.restarted {
				must(t, mustOpen(t, o).Close())
			}

			o.Path = copyDir(t, o.Path)
			edit(t, filepath.Join(o.Path, "journal-000001.seg"), func(file []byte) []byte {
				file[bytes.Index(file, []byte("damaged"))] ^= 0x5A
				return file
			})

			for start, wantLost := range []int64{1, 0} { // the loss is reported once, and before any read
				s = mustOpen(t, o)
				if damage := s.Stats().Damage; damage.Messages != wantLost {
					t.Errorf("start %d reports %+v, want %d lost messages", start, damage, wantLost)
				}

				wantAroundLoss(t, mustOpenLog(t, s, "a"), "before", "after")
				wantTexts(t, mustOpenLog(t, s, "b"), "other topic")
				must(t, s.Close())
			}
		})
	}
}

// wantAroundLoss checks that a log has two entries, and a lost one between them.
func wantAroundLoss(t *testing.T, l edge.Log, before, after string) {
	t.Helper()
	got, err := l.Read([]edge.Range{{First: l.Ledgers().Start(), Last: edge.Latest}}, 10, 1<<20)
	must(t, err)
	if len(got.Entries) != 2 || len(got.Lost) != 1 {
		t.Fatalf("got %d entries and the lost ranges %v, want 2 entries and one range", len(got.Entries), got.Lost)
	}

	if first, last := string(got.Entries[0].Data), string(got.Entries[1].Data); first != before || last != after {
		t.Errorf("got %q and %q, want %q and %q", first, last, before, after)
	}
}
