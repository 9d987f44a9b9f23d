package plan

import (
	"errors"
	"reflect"
	"testing"

	"wayside/edge/clock"
)

func samplePlan() Plan {
	a, b := ProducerSpec{"edge:a.0", "persistent://public/default/t", 100, false}, ProducerSpec{"edge:a.1", "persistent://c/d/t", 7, false}
	return Plan{
		edgeID: "edge", Target: "persistent://c/d/t", Epoch: 1, Next: 40,
		segments: []segment{
			{first: 40, last: 139, batch: true, producer: a},
			{first: 140, last: 150, batch: true, producer: a},
			{first: 151, last: 2000, producer: b},
		},
		foundBelow: 90, contested: true, incarnation: "b", LastContact: clock.Timestamp{Wall: 1_700_000_000_000, Up: 86_400_000, Boot: 1 << 63}, lastConfirmed: MessageID{2, 7},
	}
}

// asDecoded returns p as Decode would: all segments are durable and may have been sent.
func asDecoded(p Plan) Plan {
	for i := range p.segments {
		s := &p.segments[i]
		s.durableBelow, s.sentBelow, s.inheritedBelow = s.last+1, s.last+1, s.last+1
	}
	return p
}

func TestPlanRoundTrip(t *testing.T) {
	for _, p := range []Plan{samplePlan(), {edgeID: "e", Target: "t", Next: 7}, {}} {
		got, err := Decode(p.Encode())
		if want := asDecoded(p); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v:\n%+v\n%+v", err, got, want)
		}
	}
	if p, err := Decode(nil); err != nil || !reflect.DeepEqual(p, Plan{}) {
		t.Errorf("%+v, %v", p, err)
	}
}

// Every flipped bit and every truncation is detected.
func TestDecodeRejectsCorruptPlans(t *testing.T) {
	p := samplePlan()
	good := p.Encode()
	for i := range len(good) * 8 {
		bad := append([]byte(nil), good...)
		bad[i/8] ^= 1 << (i % 8)
		if _, err := Decode(bad); !errors.Is(err, errCorrupt) {
			t.Fatalf("bit %d: %v", i, err)
		}
	}
	for n := 1; n < len(good); n++ {
		if _, err := Decode(good[:n]); !errors.Is(err, errCorrupt) {
			t.Fatalf("%d bytes: %v", n, err)
		}
	}
}

func TestCommitDropsSegments(t *testing.T) {
	p := samplePlan()
	p.Commit(140)
	if len(p.segments) != 2 || p.segments[0].first != 140 {
		t.Errorf("%+v", p.segments)
	}
	p.Commit(1000)
	if len(p.segments) != 1 || p.segments[0].first != 1000 || p.Next != 1000 {
		t.Errorf("%+v", p)
	}
	p.Commit(10)
	if p.Next != 1000 {
		t.Errorf("Next = %d, want 1000", p.Next)
	}
}

func TestCutTruncatesSingles(t *testing.T) {
	p := samplePlan()
	p.cut(500)
	if s := p.segments[2]; s.first != 151 || s.last != 499 {
		t.Errorf("%+v", s)
	}
	p.cut(151)
	if len(p.segments) != 2 {
		t.Errorf("%+v", p.segments)
	}
	p.cut(100) // a batch is not cut
	if len(p.segments) != 2 || p.segments[0].last != 139 {
		t.Errorf("%+v", p.segments)
	}
}

func FuzzPlan(f *testing.F) {
	p := samplePlan()
	f.Add(p.Encode())
	f.Add([]byte{})
	f.Add([]byte{1, 0, 0, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		// Append a valid checksum, so that the input reaches the parser.
		if p, err := Decode(appendCRC(b)); err == nil {
			again, err := Decode(p.Encode())
			if err != nil || !reflect.DeepEqual(p, again) {
				t.Fatalf("%v:\n%+v\n%+v", err, p, again)
			}
			checkOrder(t, p)
		}
		if _, err := Decode(b); err != nil && !errors.Is(err, errCorrupt) {
			t.Fatal(err)
		}
	})
}

// checkOrder checks that the segments are ordered and disjoint.
func checkOrder(t *testing.T, p Plan) {
	for i, s := range p.segments {
		if s.last < s.first || i > 0 && s.first <= p.segments[i-1].last {
			t.Fatalf("segments %+v", p.segments)
		}
	}
}

// A read-back of the new target must not start at a position in the former one.
func TestLastConfirmedEndsWithTheSegmentsOfItsTopic(t *testing.T) {
	for name, end := range map[string]func(*Planner[int]){
		"commit":    func(p *Planner[int]) { p.Plan.Commit(50) },
		"trim":      func(p *Planner[int]) { p.Plan.Trim() },
		"cut":       func(p *Planner[int]) { p.Plan.cut(41) },
		"new epoch": (*Planner[int]).BumpEpoch,
	} {
		var p Planner[int]
		open := []segment{{first: 40, last: 49, producer: ProducerSpec{Topic: "old"}}}
		p.Load(Plan{Target: "old", Next: 40, segments: open, lastConfirmed: MessageID{2, 7}}, "edge", "new")
		if p.Plan.Commit(41); p.Plan.lastConfirmed == (MessageID{}) {
			t.Fatal("the position is lost while the segment is open")
		}
		if end(&p); p.Plan.lastConfirmed != (MessageID{}) {
			t.Errorf("%s: the position is kept", name)
		}
	}
}
