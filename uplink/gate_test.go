package uplink

import (
	"testing"
	"time"
)

// However long a try waits for an answer, the next begins within a second of its end or within the longest pause of its
// beginning, and they stay few.
func TestATryThatHasWaitedHasHadItsPause(t *testing.T) {
	for _, wait := range []time.Duration{0, 3 * time.Second, 5 * time.Second, 10 * time.Second} {
		g, now, tries := testGate(), time.Now(), 0
		for end := now.Add(time.Hour); now.Before(end); tries++ {
			if ok, _, _ := g.enter(now); !ok {
				t.Fatalf("tries of %v: shut behind the pause", wait)
			}
			if wait > g.most && tries%2 == 1 {
				g.left() // a cloud that starts answers another topic with an error
			}
			g.missed(now.Add(wait), now, "silent")
			if apart := g.until.Sub(now); apart > max(wait+time.Second, g.most) {
				t.Fatalf("tries of %v begin %v apart", wait, apart)
			}
			now = g.until
		}
		if tries > 12*60 {
			t.Errorf("%d tries of %v in an hour", tries, wait)
		}
	}
}
