package main

import (
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
	"wayside/uplink/api"
)

func TestLagsCountMessagesNotBatches(t *testing.T) {
	b := serve(t, t.TempDir(), sets("uplink.url=pulsar://"+unusedAddress(t), "uplink.routes=[{from: t}]")...)
	c := b.official()
	consumerOf(t, c, "t", "local").Close()
	p := producerOf(t, c, pulsar.ProducerOptions{Topic: "t", BatchingMaxPublishDelay: time.Hour})
	for _, size := range []int{100, 10, 1, 1} {
		for range size {
			p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte("x")}, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
		}
		if err := p.FlushWithCtx(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	command(t, "", "consume", "t", "-s", "local", "-n", "103", "--url", b.url).want(t, exit.OK, anything, "")
	var s struct {
		Topics   admin.TopicSummary
		Sections struct{ Uplink api.Status }
	}
	cmdtest.Eventually(t, "the uplink counts its backlog", func() bool {
		b.ask(admin.StatusPath, &s)
		return s.Sections.Uplink.Backlog == 112
	})
	if len(s.Topics.Lags) != 2 {
		t.Fatalf("lags: %+v", s.Topics.Lags)
	}
	var page struct {
		Subscriptions map[string]struct{ MsgBacklog int64 }
	}
	b.ask("/admin/v2/persistent/public/default/t/stats?waysideCountMessages=true", &page)
	for _, lag := range s.Topics.Lags {
		want := int64(9)
		if strings.HasPrefix(lag.Subscription, "wayside.uplink") {
			want = 112
		}
		if onPage := page.Subscriptions[lag.Subscription].MsgBacklog; lag.Backlog != want || onPage != want {
			t.Errorf("lag of %s: %d in the status, %d on the topic page, want %d", lag.Subscription, lag.Backlog, onPage, want)
		}
	}
}
