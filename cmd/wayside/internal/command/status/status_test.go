package status

import (
	"strings"
	"testing"

	"wayside/edge/admin/console"
)

func TestStatusCountsTheConnectionsOfAllProtocols(t *testing.T) {
	var s console.Status
	var out strings.Builder
	s.Clients.Total = 1
	s.Clients.ByProtocol = map[string]int{"mqtt": 1}
	err := printStatus(&out, nil, "", &s)
	if err != nil || !strings.Contains(out.String(), "clients  1 connected (1 mqtt), 0 producers") {
		t.Error(out.String())
	}
}

func TestFlashLifeText(t *testing.T) {
	for years, want := range map[float64]string{5.48: "5.5 years", 70.1: "over 20 years"} {
		want = "4.0 GiB written per day by all processes; a storage device rated for 1.0 TiB lasts " + want
		got := describeFlashLife(&console.DataDirStatus{PerDay: 4 << 30, Endurance: 1 << 40, Years: years})
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
