package engine

import (
	"bytes"
	"encoding/hex"
	"slices"
	"testing"
	"time"
)

func sampleCheckpoint(t testing.TB, rule Rule) []byte {
	e := New(mustCompile(t, rule))
	for i, line := range []string{
		`10 {"id":"b","cm":1,"volts":230,"amps":1}`, `20 {"id":"a","cm":2,"volts":230,"amps":4}`,
	} {
		m := parse(line)
		m.Topic = "t"
		m.Index = uint64(i)
		m.Properties = map[string]string{"p": "v"}
		e.Process(m, &recorder{})
	}

	return e.Checkpoint()
}

// Checkpoints of earlier releases must stay readable.
func TestCheckpointFormatIsStable(t *testing.T) {
	rule := Rule{
		Name:   "r",
		Key:    "value.id",
		Window: &Window{Every: time.Minute, Of: map[string]string{"x": "value.cm"}},
		Select: "[value.x.sum, properties.p, topic]",
	}
	const want = "02cc027b226e616d65223a2272222c2266726f6d223a22222c22746f223a22222c226b6579223a2276616c75652e6964222c2277696e646f77223a7b" +
		"226576657279223a36303030303030303030302c226f66223a7b2278223a2276616c75652e636d227d2c2274696d65223a22222c226772616365223a" +
		"307d2c2273656c656374223a225b76616c75652e782e73756d2c2070726f706572746965732e702c20746f7069635d227d0274808008c0b802ffffff" +
		"ffffffffffff01040262c0a90700020802700276000000000000f03f000000000000f03f000000000000f03f000000000000f03f0261c0a907000208" +
		"027002760000000000000040000000000000004000000000000000400000000000000040"
	p := mustCompile(t, rule)
	if e, err := Restore(sampleCheckpoint(t, rule), p); err != nil || e.Program() != p {
		t.Errorf("Restore did not share the program: %v", err)
	}

	checkpoint := sampleCheckpoint(t, rule)
	if got := hex.EncodeToString(checkpoint); got != want {
		t.Fatalf("the checkpoint is now %s", got)
	}

	e, err := Restore(checkpoint, p)
	must(t, err)
	clear(checkpoint)
	var r recorder
	must(t, e.SetProgram(p, &r))
	must(t, e.Advance(60_000, &r))
	r.expect(t, "save", `60 a [2,"v","t"]`, `60 b [1,"v","t"]`)
}

func TestIncompleteOrNewerCheckpointIsRefused(t *testing.T) {
	p := mustCompile(t, power)
	checkpoint := sampleCheckpoint(t, power)
	bad := [][]byte{append(slices.Clone(checkpoint), 0), append([]byte{4}, checkpoint[1:]...)}

	for n := range checkpoint {
		bad = append(bad, checkpoint[:n])
	}

	for _, data := range bad {
		if _, err := Restore(data, p); err == nil {
			t.Errorf("restored %q", data)
		}
	}
}

// FuzzCheckpoint checks that whatever Restore accepts can be saved, restored and run.
func FuzzCheckpoint(f *testing.F) {
	for _, rule := range []Rule{
		hot, level, power, changes, {
			Window: &Window{Every: time.Minute, Of: map[string]string{"x": "value.cm", "y": "value.y"}},
		},
	} {
		f.Add(sampleCheckpoint(f, rule))
	}

	current := mustCompile(f, power)
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := Restore(data, current)
		if err != nil {
			return
		}

		again, err := Restore(e.Checkpoint(), e.Program())
		if err != nil || !bytes.Equal(again.Checkpoint(), e.Checkpoint()) {
			t.Fatalf("the checkpoint changed when it was restored again: %v", err)
		}

		var r recorder
		e.Resume(-1, -1, &r)
		r.feed(e, `30 {"id":"a","cm":9,"volts":1,"amps":1}`)
		if e.Flush(&r) == nil && e.Program().Rule().Window != nil && e.Size() != 0 {
			t.Fatalf("%d bytes are left after Flush", e.Size())
		}
	})
}
