package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge/admin"
)

// MG-03: one subscriber is away for long, memory grows and the one that is there slows to a
// crawl.
func TestFieldMG03OneThatIsAwayCostsTheOthersNothing(t *testing.T) {
	const rounds, each = 30, 1000
	b := serve(t, t.TempDir())
	c := b.official()
	subscribe := func(name string) pulsar.Consumer {
		s, err := c.Subscribe(pulsar.ConsumerOptions{Topic: "mg03", SubscriptionName: name})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	subscribe("away").Close()
	here := subscribe("here")
	p := producerOf(t, c, pulsarProducer("mg03"))
	padding := strings.Repeat("x", 1000)
	var took []time.Duration
	for round := range rounds {
		want := bodies(fmt.Sprintf("%s%02d", padding, round), each)
		began := time.Now()
		publish(t, p, want...)
		if got := take(t, here, each); !slices.Equal(got, want) {
			t.Fatalf("round %d: not what was published, or not in order", round)
		}
		took = append(took, time.Since(began))
		b.within()
	}
	first, last := slices.Min(took[:rounds/3]), slices.Min(took[rounds*2/3:])
	t.Logf("the fastest %d messages took %v at the beginning, %v at the end", each, first, last)
	if last > 3*first {
		t.Errorf("the one that is there slows down: %d messages took %v, and %v at the end", each, first, last)
	}
	var stats struct {
		Subscriptions map[string]struct{ MsgBacklog int }
	}
	b.ask("/admin/v2/persistent/public/default/mg03/stats", &stats)
	if n := stats.Subscriptions["away"].MsgBacklog; n < rounds {
		t.Errorf("%d entries wait for the one that is away", n)
	}
	away := subscribe("away")
	for round := range rounds {
		if got := take(t, away, each); !slices.Equal(got, bodies(fmt.Sprintf("%s%02d", padding, round), each)) {
			t.Fatalf("round %d: not what was published, or not in order", round)
		}
	}
	b.within()
	c.Close()
	b.end()
}

// within fails if a share of memory is larger than it may be.
func (b *testBroker) within() {
	b.t.Helper()
	var st admin.Status
	b.ask(admin.StatusPath, &st)
	for _, s := range st.Memory.Shares {
		if s.Used > s.Limit {
			b.t.Errorf("%s: %d bytes are taken of %d", s.Name, s.Used, s.Limit)
		}
	}
}
