package uplink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"wayside/uplink/internal/flow"
)

// farRig has a slow or far link on the way to the stub, and is paused.
func farRig(t *testing.T, l *wide, change func(*Options)) *fixture {
	r := newFixture(t, func(o *Options) {
		o.URL = l.serve(t, strings.TrimPrefix(o.URL, "pulsar://")+"=127.0.0.1:0")
		o.ReceiptTimeout, o.OperationTimeout = time.Minute, time.Minute
		change(o)
	})
	r.cloud.set(func() { r.cloud.told = r.up.opts.URL })
	if err := r.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	return r
}

// Many topics with a backlog put no more before a slow link than one may.
func TestManyTopicsShareOneWindow(t *testing.T) {
	const topics, each, window = 25, 30, 24 << 10
	l := &wide{rate: 250_000}
	r := farRig(t, l, func(o *Options) { o.WindowBytes, o.BatchBytes = window, window/6 })
	for i := range topics {
		r.waited(fmt.Sprint("in-", i), each, shape{}.order)
	}
	if err := r.up.Resume(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range topics {
		r.cloud.frames(t, fmt.Sprint("out-", i), each)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	for _, s := range l.sends {
		longest = max(longest, s.sent.Sub(s.taken))
	}
	if most := l.needs(window*flow.MaxGrowth + topics*trickleBytes); longest > most {
		t.Errorf("a send has waited %v for the link, want at most %v", longest, most)
	}
}
