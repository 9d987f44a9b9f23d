package clock

import (
	"testing"

	"wayside/edge"
)

const (
	day   = int64(24 * 3_600_000)
	today = int64(2_000_000_000_000)
)

// What a message's age is, however the clocks were when it came in.
func TestAgesGoByTheMachinesOwnTime(t *testing.T) {
	now := Snapshot{
		Wall: today, uptime: 7_200_000, boot: 9, floor: today - 1000*day, trusted: true,
		boots: []bootRecord{{boot: 7, time: today - 10*day}, {boot: 8, time: today - 5*day}},
	}
	lost := now
	lost.trusted = false
	for name, c := range map[string]struct {
		at   Snapshot
		f    edge.EntryMetadata
		want int64
	}{
		"this start, whatever the clock told":      {now, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: 5}, 200_000},
		"this start, clock in the future":          {now, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: today + 99*day}, 200_000},
		"this start, clock not believed":           {lost, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: today - 99*day}, 200_000},
		"a known start, clock was at its zero":     {now, edge.EntryMetadata{Boot: 8, ReceiveMono: day, ReceiveTime: 5}, 4 * day},
		"a known start, clock was ahead":           {now, edge.EntryMetadata{Boot: 7, ReceiveMono: day, ReceiveTime: today + day}, 9 * day},
		"an unknown start, clock was right":        {now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today - 3*day}, 3 * day},
		"an unknown start, clock was at its zero":  {now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: 5}, 7_200_000},
		"an unknown start, clock was ahead":        {now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today + day}, 7_200_000},
		"an unknown start, clock is not believed":  {lost, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today - 3*day}, 7_200_000},
		"an earlier start, told later than now":    {now, edge.EntryMetadata{Boot: 8, ReceiveMono: 6 * day, ReceiveTime: today}, 7_200_000},
		"a machine without ids, clock right":       {now, edge.EntryMetadata{ReceiveTime: today - day}, day},
		"a machine without ids, clock was at zero": {now, edge.EntryMetadata{ReceiveTime: 5}, 0},
		"a stamp of this start from later":         {now, edge.EntryMetadata{Boot: 9, ReceiveMono: 9_000_000, ReceiveTime: today}, 0},
	} {
		if got := c.at.Age(&c.f); got != c.want {
			t.Errorf("%s: %d ms, want %d", name, got, c.want)
		}
	}
}
