package host

import (
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/edgetest"
)

// Who keeps the id that the store has, and who gets one of its own.
func TestEdgeIDChangesOnlyForClonesOnAnotherMachine(t *testing.T) {
	a, b := Machine{boardSerial: "1", machineID: "x"}, Machine{boardSerial: "2", machineID: "x"}
	for _, c := range []struct {
		how, configured string
		copied          bool
		there, here     Machine
		keeps, warns    bool
	}{
		{how: "another start", there: a, here: a, keeps: true},
		{how: "a copy on the same machine", copied: true, there: a, here: a, keeps: true},
		{how: "the card in another machine", there: a, here: b, keeps: true},
		{how: "a copy on another machine", copied: true, there: a, here: b, warns: true},
		{how: "the system installed anew", copied: true, there: a, here: Machine{boardSerial: "1", machineID: "y"}, keeps: true},
		{how: "a machine without a number", copied: true, there: Machine{machineID: "x"}, here: Machine{machineID: "y"}, warns: true},
		{how: "nothing known", copied: true, there: a, keeps: true},
		{how: "a copy with an id of its own", configured: "pump", copied: true, there: a, here: b, warns: true},
		{how: "an id of its own", configured: "pump", there: a, here: b},
	} {
		store := edgetest.NewMemStore()
		first, err := ResolveEdgeID(store, "", false, c.there, "gateway")
		if err != nil || !strings.HasPrefix(first.Name, "gateway-") || first.Warning != "" {
			t.Fatalf("%+v, %v", first, err)
		}
		got, err := ResolveEdgeID(store, c.configured, c.copied, c.here, "gateway")
		if err != nil || (got.Name == first.Name) != c.keeps || (got.Warning != "") != c.warns || c.configured != "" && got.Name != c.configured {
			t.Errorf("%s: %+v after %+v, %v", c.how, got, first, err)
		}
		if again, err := ResolveEdgeID(store, c.configured, false, c.here, "gateway"); err != nil || again.Name != got.Name || again.Warning != "" {
			t.Errorf("%s: %+v at the next start, %v", c.how, again, err)
		}
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestNewEdgeID(t *testing.T) {
	for machine, prefix := range map[string]string{
		"pi": "pi-", "müll box/7": "m-ll-box-7-", "": "edge-", strings.Repeat("x", 60): strings.Repeat("x", maxHostnameLen) + "-",
	} {
		id := newEdgeID(machine)
		if !strings.HasPrefix(id, prefix) || len(id) != len(prefix)+8 || !edge.ValidPart(id) {
			t.Errorf("machine %q is called %q", machine, id)
		}
		if other := newEdgeID(machine); other == id {
			t.Errorf("twice the id %q", id)
		}
	}
}

func TestParseBootID(t *testing.T) {
	for text, want := range map[string]uint64{
		"0123abcd-4567-89ef-0000-000000000000\n": 0x0123abcd456789ef, "": 0, "short": 0, "zzzzzzzz-zzzz-zzzz-zzzz-zzzzzzzzzzzz": 0,
	} {
		if got := parseBootID(text); got != want {
			t.Errorf("boot id of %q is %x, want %x", text, got, want)
		}
	}
	if since := SinceBoot(); since <= 0 {
		t.Errorf("the machine runs for %v", since)
	}
}
