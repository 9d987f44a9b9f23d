package copier

import "testing"

func TestRereadNeverMakesAQuotaDropOtherMessages(t *testing.T) {
	const quota, size = 1000, 10
	for _, c := range []struct {
		name                      string
		used, queued, newer       int64
		holds, isHigh, outOfSpace bool
		want                      decision
	}{
		{name: "room", used: 700, queued: 700, want: storeCopy},
		{name: "the last quarter", used: 750, queued: 750, want: waitForRoom},
		{name: "new messages need the room", used: 500, queued: 500, newer: 300, want: waitForRoom},
		{name: "another backlog takes the room", used: 950, queued: 10, want: storeCopy},
		{name: "a full store", used: 995, queued: 995, newer: 100, want: waitForRoom},
		{name: "nothing to wait for", used: 995, want: dropCopy},
		{name: "new messages fill the quota", used: 750, queued: 750, newer: 260, want: dropCopy},
		{name: "the same with hold", used: 750, queued: 750, newer: 260, holds: true, want: storeCopy},
		{name: "a full disk", used: 800, queued: 800, outOfSpace: true, want: dropCopy},
		{name: "a few stored alarms", used: 950, isHigh: true, want: storeCopy},
		{name: "too many stored alarms", used: 950, queued: 100, isHigh: true, want: dropCopy},
	} {
		l := limit{queued: c.queued, newer: c.newer, mayWait: !c.isHigh}
		l.Used = c.used
		l.Max = quota
		l.Drops = !c.holds
		l.OutOfSpace = c.outOfSpace

		if got := l.decide(size); got != c.want {
			t.Errorf("%s: decision %d, want %d", c.name, got, c.want)
		}
	}
}
