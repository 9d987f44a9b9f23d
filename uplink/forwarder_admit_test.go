package uplink

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/uplink/internal/local"
	"wayside/wire/pulsarpb"
)

// newSlowLinkFixture returns a paused fixture that reaches the cloud through l.
func newSlowLinkFixture(t *testing.T, l *slowLink, change func(*Options)) *fixture {
	fx := newFixture(t, func(o *Options) {
		o.URL = l.serve(t, strings.TrimPrefix(o.URL, "pulsar://")+"=127.0.0.1:0")
		o.ReceiptTimeout = time.Minute
		o.OperationTimeout = time.Minute
		change(o)
	})
	fx.cloud.set(func() { fx.cloud.lookupURL = fx.up.opts.URL })
	fx.pause()

	return fx
}

// Many topics with a backlog queue no more data on a link than a single topic may.
func TestManyTopicsShareOneWindow(t *testing.T) {
	t.Parallel()
	const topics, each = 25, 30
	fx := newFixture(t, func(o *Options) { patient(o); o.QueueTime = time.Hour })
	fx.pause()
	fx.padding = 500
	for i := range topics {
		fx.batch(fmt.Sprint("in-", i), 0, each)
	}

	await := fx.cloud.answer(t, answerLoss)
	fx.resume()
	await()
	fx.cloud.until(t, "all producers", func() bool { return len(fx.cloud.names) == topics })
	var inFlight int64
	for _, s := range fx.up.Status().Topics {
		inFlight += s.SubmittedBytes
	}

	if inFlight > 8<<10 {
		t.Errorf("%d bytes are in flight before the first receipt", inFlight)
	}

	fx.cloud.reconnect()

	for i := range topics {
		fx.expect(fmt.Sprint("out-", i), each)
	}
}

func TestRateLimitCoversAllTopics(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) {
		o.RateLimit = 20_000
		o.MaxBatchBytes = 2_000
	})
	begin := time.Now()
	payload := make([]byte, 4500)

	for range 10 {
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, payload)
		fx.put("in-b", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, payload)
	}

	fx.cloud.frames(t, "out-a", 10)
	fx.cloud.frames(t, "out-b", 10)
	took := time.Since(begin)
	if took < 400*time.Millisecond { // 92,000 bytes, of which rateBurstBytes and the last batches are free
		t.Errorf("20 messages took %v, want at least 400ms", took)
	}
}

// A topic at its backlog quota accepts producers again as soon as part of the backlog is forwarded.
func TestQuotaReleasesProducersAsUplinkDrains(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.RateLimit = 200 << 10 })
	fx.cloud.set(func() { fx.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	const limit, n = 400_000, 900
	err := fx.broker.UpdatePolicies(t.Context(), "public/default", func(p *catalog.Policies) error {
		p.BacklogSize = &catalog.BacklogQuota{Size: limit, Policy: catalog.QuotaFail}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	for range n { // half a KB each
		fx.put("in-a", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, make([]byte, 450))
	}

	admitted := func() bool {
		p, err := fx.topic("in-a").AddProducer(t.Context(), edge.ProducerOptions{}, inproc.Discard{}, local.Peer)
		if err != nil && !errors.Is(err, edge.ErrQuotaFail) {
			t.Fatal(err)
		}

		if err == nil {
			p.Close(func() {})
		}

		return err == nil
	}
	if admitted() {
		t.Fatal("the topic is not full")
	}

	fx.cloud.set(func() { fx.cloud.refuse = nil })
	s := fx.status("in-a", func(s TopicStatus) bool { return admitted() })
	if s.Backlog < n/2 || s.Missing[edge.DropFull] != 0 {
		t.Errorf("producers were admitted too late, or messages were dropped: %+v", s)
	}
}
