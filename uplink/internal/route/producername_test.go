package route

import (
	"strings"
	"testing"
)

func TestProducerNames(t *testing.T) {
	base := []any{"edge-1", "persistent://public/default/t", "b1", "r", uint64(0)}
	name := func(a []any) string {
		return ProducerName(a[0].(string), a[1].(string), a[2].(string), a[3].(string), a[4].(uint64))
	}
	seen := map[string]int{name(base): -1}
	for i, other := range []any{"edge-2", "persistent://public/default/u", "b2", "s", uint64(1)} {
		changed := append([]any(nil), base...)
		changed[i] = other
		if n, ok := seen[name(changed)]; ok {
			t.Errorf("changing part %d and part %d yields the same name", i, n)
		}

		seen[name(changed)] = i
	}

	long := ProducerName(strings.Repeat("e", 256), strings.Repeat("t", 2000), "b", "r", 3)
	if len(long) > maxProducerName ||
		long == ProducerName(strings.Repeat("e", 256), strings.Repeat("t", 2000), "b", "r", 4) {
		t.Errorf("%d bytes: %s", len(long), long)
	}
}

func TestIsOwnProducer(t *testing.T) {
	long := strings.Repeat("e", 100)
	for _, c := range []struct {
		edge, name string
		own        bool
	}{
		{"e", ProducerName("e", "persistent://a/b/c", "b1", "r", 0), true},
		{
			"edge-1",
			ProducerName("edge-1", "persistent://public/default/a-long-name-of-a-topic", "birth-id", "route", 3),
			true,
		},
		{long, ProducerName(long, "persistent://a/b/c", "b1", "r", 0), true},
		{
			"edge-1",
			ProducerName("edge-2", "persistent://public/default/a-long-name-of-a-topic", "birth-id", "route", 3),
			false,
		},
		{"edge", ProducerName("edge-1", "persistent://public/default/t", "b", "r", 3), false},
		{"edge-1", "edge-1:commands", false},
		{"edge-1", "standalone-1-7", false},
		{"edge-1", "", false},
	} {
		if got := IsOwnProducer(c.edge, c.name); got != c.own {
			t.Errorf("name %q, edge ID %q: IsOwnProducer = %t", c.name, c.edge, got)
		}
	}
}
