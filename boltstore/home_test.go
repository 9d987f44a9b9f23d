package boltstore

import (
	"maps"
	"os"
	"os/exec"
	"testing"

	"wayside/boltstore/internal/identity"
	"wayside/edge"
)

// A copy made by any means goes on under ids of its own; a directory that has another name or
// time zone, and one that is started again, does not.
func TestCopiesAreNoticed(t *testing.T) {
	for form, o := range storeForms(t) {
		stored := template(t, o)
		o.DeviceID, o.hooks.ignoreCopy = "cid 1", false
		births := func(o Options) (ids map[edge.TopicName]string, end int64, copied bool) {
			s := mustOpen(t, o)
			defer s.Close()
			ids = map[edge.TopicName]string{}
			for _, r := range s.Summaries() {
				ids[r.Name] = r.IncarnationID
			}
			end = s.ids.LeaseEnd
			if n := look(t, s, stored); n != 123 {
				t.Errorf("%s: %d entries", form, n)
			}
			return ids, end, s.Copied()
		}
		first, last, _ := births(o)
		same := func(how string, o Options) {
			t.Helper()
			if ids, _, copied := births(o); copied || !maps.Equal(ids, first) {
				t.Errorf("%s: %s is taken for a copy", form, how)
			}
		}
		same("another start", o)
		moved := withPath(o, o.Path+"-moved")
		if err := os.Rename(o.Path, moved.Path); err != nil {
			t.Fatal(err)
		}
		same("another name", moved)
		other := func(how string, o Options) {
			t.Helper()
			ids, end, copied := births(o)
			for name, id := range ids {
				if !copied || !edge.SameLineage(id, first[name]) {
					t.Errorf("%s: %s: %s goes on as %s, was %s", form, how, name, id, first[name])
				}
			}
			if end < last+identity.MinIDGap {
				t.Errorf("%s: %s: ledgers from %d on follow %d", form, how, end, last)
			}
			if _, _, copied := births(o); copied {
				t.Errorf("%s: %s: a copy at its second start too", form, how)
			}
		}
		copied := withPath(o, o.Path+"-copy")
		if out, err := exec.Command("cp", "-a", moved.Path, copied.Path).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		other("cp -a", copied)
		moved.DeviceID = "cid 2"
		other("the image on another card", moved)
	}
}
