package clock

import (
	"testing"

	"wayside/edge"
)

const (
	day   = int64(24 * 3_600_000)
	today = int64(2_000_000_000_000)
)

func TestAgeIsRobustAgainstWrongWallClock(t *testing.T) {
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
		"current boot, clock was wrong": {
			now, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: 5}, 200_000,
		},
		"current boot, clock was ahead": {
			now, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: today + 99*day}, 200_000,
		},
		"current boot, clock untrusted": {
			lost, edge.EntryMetadata{Boot: 9, ReceiveMono: 7_000_000, ReceiveTime: today - 99*day}, 200_000,
		},
		"known boot, clock was at the epoch": {
			now, edge.EntryMetadata{Boot: 8, ReceiveMono: day, ReceiveTime: 5}, 4 * day,
		},
		"known boot, clock was ahead": {
			now, edge.EntryMetadata{Boot: 7, ReceiveMono: day, ReceiveTime: today + day}, 9 * day,
		},
		"unknown boot, clock was correct": {
			now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today - 3*day}, 3 * day,
		},
		"unknown boot, clock was at the epoch": {
			now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: 5}, 7_200_000,
		},
		"unknown boot, clock was ahead": {
			now, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today + day}, 7_200_000,
		},
		"unknown boot, clock untrusted": {
			lost, edge.EntryMetadata{Boot: 3, ReceiveMono: 5, ReceiveTime: today - 3*day}, 7_200_000,
		},
		"known boot, receive time in the future": {
			now, edge.EntryMetadata{Boot: 8, ReceiveMono: 6 * day, ReceiveTime: today}, 7_200_000,
		},
		"no boot ID, clock was correct":      {now, edge.EntryMetadata{ReceiveTime: today - day}, day},
		"no boot ID, clock was at the epoch": {now, edge.EntryMetadata{ReceiveTime: 5}, 0},
		"current boot, uptime in the future": {
			now, edge.EntryMetadata{Boot: 9, ReceiveMono: 9_000_000, ReceiveTime: today}, 0,
		},
	} {
		if got := c.at.Age(&c.f); got != c.want {
			t.Errorf("%s: Age() = %d ms, want %d", name, got, c.want)
		}
	}
}
