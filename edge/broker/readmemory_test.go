package broker_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
)

// keeper is a receiver that keeps the memory of what it is given until it is told to
// let go.
type keeper struct {
	nobody
	mu    sync.Mutex
	kept  []memory.Lease
	going bool
}

func (*keeper) Flush() {}

func (h *keeper) Deliver(d edge.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.going {
		d.Lease.Release()
		return
	}
	h.kept = append(h.kept, d.Lease)
}

func (h *keeper) letGo() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.going = true
	for _, g := range h.kept {
		g.Release()
	}
	h.kept = nil
}

// Many subscriptions that read large entries at the same time overdraw the share by one
// of them, not by one each.
func TestLargeEntriesOverdrawTheShareOnce(t *testing.T) {
	const size = 512 << 10
	budget := memory.NewLimiter(4 << 20)
	k := newKit(t, func(o *broker.Options) { o.Memory = budget })
	topic := k.topic("large")
	p, _ := k.producer(topic, edge.ProducerOptions{})
	k.publish(p, strings.Repeat("x", size), strings.Repeat("y", size))
	var all []*keeper
	for i := range 12 {
		h := &keeper{}
		all = append(all, h)
		c, err := topic.Subscribe(t.Context(), subscription(fmt.Sprint("s", i), edge.Exclusive), h, &peer{})
		if err != nil {
			t.Fatal(err)
		}
		c.Flow(10)
	}
	eventually(t, "somebody has to wait", func() bool { return budget.Contended(memory.PoolRead) })
	if used, limit := budget.Usage(memory.PoolRead); used > limit+size {
		t.Errorf("%d bytes are held, of %d", used, limit)
	}
	for _, h := range all {
		h.letGo()
	}
	eventually(t, "all is back", func() bool {
		used, _ := budget.Usage(memory.PoolRead)
		return used == 0 && !budget.Contended(memory.PoolRead)
	})
}
