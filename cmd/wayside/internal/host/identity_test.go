package host

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/edgetest"
)

func TestEdgeIDChangesOnlyForClonesOnAnotherMachine(t *testing.T) {
	a := Machine{boardSerial: "1", machineID: "x"}
	b := Machine{boardSerial: "2", machineID: "x"}
	for _, c := range []struct {
		name, configured  string
		copied            bool
		previous, current Machine
		keeps, warns      bool
	}{
		{name: "another start", previous: a, current: a, keeps: true},
		{name: "a copy on the same machine", copied: true, previous: a, current: a, keeps: true},
		{name: "the card in another machine", previous: a, current: b, keeps: true},
		{name: "a copy on another machine", copied: true, previous: a, current: b, warns: true},
		{
			name:     "reinstalled system",
			copied:   true,
			previous: a,
			current:  Machine{boardSerial: "1", machineID: "y"},
			keeps:    true,
		},
		{
			name:     "no board serial",
			copied:   true,
			previous: Machine{machineID: "x"},
			current:  Machine{machineID: "y"},
			warns:    true,
		},
		{name: "unknown machine", copied: true, previous: a, keeps: true},
		{name: "a copy with a configured ID", configured: "pump", copied: true, previous: a, current: b, warns: true},
		{name: "configured ID", configured: "pump", previous: a, current: b},
	} {
		store := edgetest.NewMemStore()
		first, err := ResolveEdgeID(store, "", false, c.previous, "gateway")
		if err != nil || !strings.HasPrefix(first.Name, "gateway-") || first.Warning != "" {
			t.Fatalf("%+v, %v", first, err)
		}

		got, err := ResolveEdgeID(store, c.configured, c.copied, c.current, "gateway")
		if err != nil || (got.Name == first.Name) != c.keeps || (got.Warning != "") != c.warns ||
			(c.configured != "" && got.Name != c.configured) {
			t.Errorf("%s: %+v after %+v, %v", c.name, got, first, err)
		}

		again, err := ResolveEdgeID(store, c.configured, false, c.current, "gateway")
		if err != nil || again.Name != got.Name || again.Warning != "" {
			t.Errorf("%s: %+v at the next start, %v", c.name, again, err)
		}

		if err := store.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestNewEdgeID(t *testing.T) {
	for machine, prefix := range map[string]string{
		"pi":                    "pi-",
		"müll box/7":            "m-ll-box-7-",
		"":                      "edge-",
		strings.Repeat("x", 60): strings.Repeat("x", maxHostnameLen) + "-",
	} {
		id := newEdgeID(machine)
		if !strings.HasPrefix(id, prefix) || len(id) != len(prefix)+8 || !edge.ValidPart(id) {
			t.Errorf("newEdgeID(%q) = %q", machine, id)
		}

		if other := newEdgeID(machine); other == id {
			t.Errorf("got the ID %q twice", id)
		}
	}
}

func TestParseBootID(t *testing.T) {
	for text, want := range map[string]uint64{
		"0123abcd-4567-89ef-0000-000000000000\n": 0x0123abcd456789ef,
		"":                                       0,
		"short":                                  0,
		"zzzzzzzz-zzzz-zzzz-zzzz-zzzzzzzzzzzz":   0,
	} {
		if got := parseBootID(text); got != want {
			t.Errorf("boot id of %q is %x, want %x", text, got, want)
		}
	}

	if since := SinceBoot(); since <= 0 {
		t.Errorf("SinceBoot() = %v, want a positive duration", since)
	}
}
