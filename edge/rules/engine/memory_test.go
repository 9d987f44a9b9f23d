package engine

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
)

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // the second one empties sync.Pools
	runtime.ReadMemStats(&stats)

	return int(stats.HeapAlloc)
}

func TestDistinctKeysStayWithinTheReportedSize(t *testing.T) {
	keys := 12_000
	if os.Getenv("WAYSIDE_RUN") == "full" {
		keys = 1_000_000
	}

	for name, c := range map[string]struct {
		rule       Rule
		prefix     string
		properties map[string]string
	}{
		"deadband": {rule: Rule{Deadband: &Deadband{Of: "1", Change: 1}, MaxKeys: MaxKeys}},
		"window":   {rule: Rule{Window: &Window{Every: time.Hour, Of: map[string]string{"x": "1"}}, MaxKeys: MaxKeys}},
		"large keys": {
			rule:   Rule{Window: &Window{Every: time.Hour}, MaxKeys: MaxKeys},
			prefix: strings.Repeat("k", 240), properties: map[string]string{"p": strings.Repeat("v", 1020)},
		},
	} {
		t.Run(name, func(t *testing.T) {
			outputs := 0
			e := New(mustCompile(t, c.rule))
			sink := volatileSink(func(Output) { outputs++ })
			before := liveHeap()

			for i := range keys {
				e.Process(Message{Index: uint64(i), Key: c.prefix + strconv.Itoa(i), Properties: c.properties}, sink)
			}

			held := liveHeap() - before
			t.Logf("%d keys of %d: Size %d, heap %d, checkpoint %d",
				e.Keys(), keys, e.Size(), held, len(e.Checkpoint()))
			if held > e.Size()+16<<10 || held < e.Size()/3 || e.Size() > MaxState+16<<10 ||
				len(e.Checkpoint()) > e.Size() {
				t.Errorf("Size is %d for %d bytes of heap", e.Size(), held)
			}

			if e.Evictions() != int64(keys-e.Keys()) {
				t.Errorf("%d evictions and %d keys after %d inputs", e.Evictions(), e.Keys(), keys)
			}

			if must(t, e.Flush(sink)); outputs != keys {
				t.Errorf("%d outputs for %d keys", outputs, keys)
			}
		})
	}
}

func TestHostilePayloadsStayWithinTheWorkingMemory(t *testing.T) {
	list := func(element string) string {
		return "[" + strings.Repeat(element+",", (MaxPayload-1)/(len(element)+1)-1) + element + "]"
	}
	repeat := func(s, separator string, n int) string { return strings.Repeat(s+separator, n-1) + s }
	nested := strings.Repeat(`{"":`, maxDepth-1) + "0" + strings.Repeat("}", maxDepth-1)
	for _, c := range []struct{ name, payload, source, reason string }{
		{"deep nesting", strings.Repeat("[", MaxPayload), "value", "nested more than 64 levels"},
		{"many objects", list(`{"":0}`), "len(value)", ""},
		{"nested objects", list(nested), "len(value)", ""},
		{"many lists", list(`[[0]]`), "len(value)", ""},
		{"many numbers", list("1"), "sum(value)", ""},
		{"repeated numbers", list("1"), "sum(" + repeat("value", ",", 150) + ")", "too many numbers"},
		{"long number", strings.Repeat("9", MaxPayload), "value * 2", "invalid operation"},
		{"expanding numbers", list("1e15"), "value", "larger than 64 KiB"},
		{"expanding escapes", strings.Repeat("\x01", MaxPayload), "text", "larger than 64 KiB"},
		{"expanding case", strings.Repeat("\xff", MaxPayload), "upper(text)", "larger than 64 KiB"},
		{"repeated copies", list(`"abcdefgh"`), "[" + repeat("value", ",", 150) + "]", "larger than 64 KiB"},
		{"concatenation", strings.Repeat("x", MaxPayload/2), repeat("text", "+", 100), "memory budget exceeded"},
		{"split", strings.Repeat(",", MaxPayload), "split(text, ',')", "more than 4096 parts"},
		{"repeated split", strings.Repeat("x", maxParts-2), "len([" + repeat("split(text, '')", ",", 20) + "])", ""},
		{"payload in the error", `"` + strings.Repeat("x", MaxPayload-2) + `"`, "value[value]", "cannot fetch xxx"},
	} {
		var out Output
		var before, after runtime.MemStats
		e := New(mustCompile(t, Rule{Select: c.source}))
		m := Message{Payload: []byte(c.payload)}
		runtime.ReadMemStats(&before)
		e.Process(m, volatileSink(func(o Output) { out = o }))
		runtime.ReadMemStats(&after)
		allocated := int(after.TotalAlloc - before.TotalAlloc) // includes garbage
		t.Logf("%s: allocated %d of %d", c.name, allocated, e.WorkingMemory(m))
		if allocated > e.WorkingMemory(m) {
			t.Errorf("%s: allocated %d bytes, but WorkingMemory is %d", c.name, allocated, e.WorkingMemory(m))
		}

		if !strings.Contains(out.Rejected, c.reason) || (c.reason == "") != (out.Rejected == "") ||
			len(out.Rejected) > 256 {
			t.Errorf("%s: the reason is %q, want %q", c.name, out.Rejected, c.reason)
		}
	}
}

func BenchmarkFilter(b *testing.B) { benchmark(b, hot) }
func BenchmarkWindow(b *testing.B) { benchmark(b, power) }

// benchmark processes readings of 100 sensors, one a second from each. The filter passes half of them.
func benchmark(b *testing.B, rule Rule) {
	var payloads [100][]byte
	for i := range payloads {
		payloads[i] = fmt.Appendf(nil,
			`{"id":"sensor-%d","ts":1700000000000,"f":%d.5,"volts":230.1,"amps":1.25,"state":"running"}`, i, 140+i)
	}

	e := New(mustCompile(b, rule))
	sink := volatileSink(func(out Output) {
		if out.Rejected != "" {
			b.Fatal(out.Rejected)
		}
	})
	b.ReportAllocs()

	for i := 0; b.Loop(); i++ {
		e.Process(Message{Index: uint64(i), Arrival: int64(i) * 10, Payload: payloads[i%len(payloads)]}, sink)
	}
}
