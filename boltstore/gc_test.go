package boltstore

import (
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
)

// reclaimAll does all that a running store does for want of space, within a limit.
func reclaimAll(t *testing.T, o Options, keeps func(edge.TopicName) bool) {
	t.Helper()
	s, err := prepare(o)
	if err != nil {
		t.Fatal(err)
	}
	if keeps != nil {
		s.Retain(keeps)
	}
	steps := 0
	for s.committer.backgroundStep() {
		steps++
	}
	t.Log(steps, "steps")
	if err := s.closeFiles(); err != nil {
		t.Fatal(err)
	}
}

// retainNothing is what a broker without retention policies keeps.
func retainNothing(edge.TopicName) bool { return false }

// What retention keeps survives the winning back of space, in topics that nobody has open
// too, until there is really no room.
func TestGCRespectsRetention(t *testing.T) {
	for form, o := range storeLayouts(t) {
		o := withPath(o, t.TempDir())
		kept, wanted := populateSparse(t, o, 6<<20)
		o.FileLimit = 8 << 20
		look := func(what string, all bool) {
			t.Helper()
			s, err := Open(o)
			if err != nil {
				t.Fatal(err)
			}
			n := verifyKept(t, s, kept, wanted)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			t.Log(form, what, n, len(kept), fileSize(t, o.Path))
			if all != (n == len(kept)) {
				t.Errorf("%s: %s: %d of %d entries", form, what, n, len(kept))
			}
		}
		reclaimAll(t, o, nil)
		look("nobody has told", true)
		reclaimAll(t, o, func(name edge.TopicName) bool { return name == topicName("a") })
		look("retained", true)
		reclaimAll(t, o, retainNothing)
		look("given way", false)
	}
}

// Of a stopped store too: the policies are in it.
func TestDefragmentRespectsRetentionPolicies(t *testing.T) {
	o := testOptions(t)
	kept, wanted := populateSparse(t, o, 4<<20)
	for _, minutes := range []int64{-1, 0} {
		s := mustOpen(t, o)
		b, err := broker.New(s, broker.DefaultOptions())
		if err != nil {
			t.Fatal(err)
		}
		must(t, b.UpdatePolicies(t.Context(), "public/default", func(p *catalog.Policies) error {
			p.Retention = &catalog.Retention{Minutes: minutes, MiB: -1}
			return nil
		}))
		must(t, b.Close(t.Context()))
		must(t, s.Close())
		if _, err := Defragment(t.Context(), o.Path, false, discardLogger, nil); err != nil {
			t.Fatal(err)
		}
		s = mustOpen(t, o)
		if n := verifyKept(t, s, kept, wanted); (n == len(kept)) != (minutes != 0) {
			t.Errorf("%d of %d entries with a retention of %d minutes", n, len(kept), minutes)
		}
		must(t, s.Close())
	}
}

// And those that the configuration had at the last start.
func TestDefragmentRespectsConfiguredRetention(t *testing.T) {
	o := testOptions(t)
	kept, wanted := populateSparse(t, o, 4<<20)
	for _, retention := range []*catalog.Retention{{Minutes: -1, MiB: -1}, nil} {
		s, configured := mustOpen(t, o), broker.DefaultOptions()
		configured.Namespaces = map[string]*catalog.Policies{"public/default": {Retention: retention}}
		b, err := broker.New(s, configured)
		must(t, err)
		must(t, b.Close(t.Context()))
		must(t, s.Close())
		_, err = Defragment(t.Context(), o.Path, false, discardLogger, nil)
		must(t, err)
		s = mustOpen(t, o)
		if n := verifyKept(t, s, kept, wanted); (n == len(kept)) != (retention != nil) {
			t.Errorf("%d of %d entries with a retention of %v", n, len(kept), retention)
		}
		must(t, s.Close())
	}
}
