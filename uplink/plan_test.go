package uplink

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"wayside/edge/clock"
)

// samplePast is what the sample's encoding has behind its segments.
var samplePast = make([]byte, 2+2+5+3+8+1+1)

func samplePlan() plan {
	a, b := identity{"edge:a.0", "persistent://public/default/t", 100}, identity{"edge:a.1", "persistent://c/d/t", 7}
	return plan{
		edge: "edge", target: "persistent://c/d/t", epoch: 1, next: 40,
		open: []segment{
			{first: 40, last: 139, batch: true, by: a},
			{first: 140, last: 150, batch: true, by: a},
			{first: 151, last: 2000, by: b},
		},
		until: 90, rival: true, birth: "b", contact: clock.Timestamp{Wall: 1_700_000_000_000, Up: 86_400_000, Boot: 1 << 63}, last: place{2, 7},
	}
}

// readBack is what a plan is after it was read back: all of it may have left.
func readBack(p plan) plan {
	for i := range p.open {
		s := &p.open[i]
		s.durable, s.left, s.earlier = s.last+1, s.last+1, s.last+1
	}
	return p
}

func TestPlanSurvives(t *testing.T) {
	for _, p := range []plan{samplePlan(), {edge: "e", target: "t", next: 7}, {}} {
		got, err := decodePlan(p.encode())
		if want := readBack(p); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v:\n%+v\n%+v", err, got, want)
		}
	}
	old := samplePlan()
	b := append([]byte{planFirst}, old.encode()[1:]...)
	old.until, old.rival, old.birth, old.contact, old.last = 0, false, "", clock.Timestamp{}, place{}
	got, err := decodePlan(seal(b[:len(b)-4-len(samplePast)-4]))
	if want := readBack(old); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("of the first form: %v:\n%+v\n%+v", err, got, want)
	}
	if p, err := decodePlan(nil); err != nil || !reflect.DeepEqual(p, plan{}) {
		t.Errorf("%+v, %v", p, err)
	}
}

// No bit may turn without being noticed.
func TestDamagedPlansAreNoticed(t *testing.T) {
	p := samplePlan()
	good := p.encode()
	for i := range len(good) * 8 {
		bad := append([]byte(nil), good...)
		bad[i/8] ^= 1 << (i % 8)
		if _, err := decodePlan(bad); !errors.Is(err, errPlan) {
			t.Fatalf("bit %d: %v", i, err)
		}
	}
	for n := 1; n < len(good); n++ {
		if _, err := decodePlan(good[:n]); !errors.Is(err, errPlan) {
			t.Fatalf("%d bytes: %v", n, err)
		}
	}
}

func TestPlanSettles(t *testing.T) {
	p := samplePlan()
	p.settle(140)
	if len(p.open) != 2 || p.open[0].first != 140 {
		t.Errorf("%+v", p.open)
	}
	p.settle(1000)
	if len(p.open) != 1 || p.open[0].first != 1000 || p.next != 1000 {
		t.Errorf("%+v", p)
	}
	p.settle(10)
	if p.next != 1000 {
		t.Errorf("went back to %d", p.next)
	}
}

func TestPlanIsCut(t *testing.T) {
	p := samplePlan()
	p.cut(500)
	if s := p.open[2]; s.first != 151 || s.last != 499 {
		t.Errorf("%+v", s)
	}
	p.cut(151)
	if len(p.open) != 2 {
		t.Errorf("%+v", p.open)
	}
	p.cut(100) // a batch is not cut
	if len(p.open) != 2 || p.open[0].last != 139 {
		t.Errorf("%+v", p.open)
	}
}

func FuzzPlan(f *testing.F) {
	p := samplePlan()
	f.Add(p.encode())
	f.Add([]byte{})
	f.Add([]byte{1, 0, 0, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		// The checksum would keep the fuzzer out: it is made right.
		if p, err := decodePlan(seal(b)); err == nil {
			again, err := decodePlan(p.encode())
			if err != nil || !reflect.DeepEqual(p, again) {
				t.Fatalf("%v:\n%+v\n%+v", err, p, again)
			}
			checkOrder(t, p)
		}
		if _, err := decodePlan(b); err != nil && !errors.Is(err, errPlan) {
			t.Fatal(err)
		}
	})
}

// checkOrder wants segments in order and apart.
func checkOrder(t *testing.T, p plan) {
	for i, s := range p.open {
		if s.last < s.first || i > 0 && s.first <= p.open[i-1].last {
			t.Fatalf("segments %+v", p.open)
		}
	}
}

// What was found in the cloud does not go again when the producer ends with a message ahead of
// it unanswered.
func TestWhatWasFoundDoesNotGoAgain(t *testing.T) {
	p := &planner{set: sizes{count: 1, singles: 10, flying: 10, step: 10, hardBytes: 100}, name: func(epoch uint64) string { return fmt.Sprint(epoch) }}
	p.load(plan{}, "edge", "cloud")
	for i := range uint64(3) {
		p.window.add(&item{first: i, last: i, size: 1})
	}
	p.recovery.found(map[uint64]sighting{1: {}, 2: {}}, true)
	for range 2 {
		var sent []uint64
		for range 20 {
			switch s := p.next(); s.do {
			case doOpen:
				p.opened(s.by, noSequence, false)
			case doSave:
				p.saved()
			case doSend:
				for _, it := range p.window.items[p.window.sent-s.n : p.window.sent] {
					sent = append(sent, it.first)
				}
			}
		}
		if !slices.Equal(sent, []uint64{0}) {
			t.Fatalf("%v leave, 1 and 2 are there", sent)
		}
		p.lost()
	}
}
