package websocket_test

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
	"wayside/edge/memory"
)

func TestMessageFieldsReachConsumer(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		p := s.producer("")
		long := "x" + strings.Repeat("é\n", 9000) // crosses the boundaries of pieces and fragments
		p.send(
			`{"payload":"aGk","key":"k","context":7,"eventTime":"2026-01-02T04:04:05.5+01:00","properties":{"n":1,"long":%q}}`,
			long)
		ack := p.expectResult("ok")
		got := c.expect("hi")[0]
		want := reply{
			MessageID: ack.MessageID, Payload: []byte("hi"), Key: "k", EventTime: "2026-01-02T03:04:05.5Z",
			Properties: map[string]string{"n": "1", "long": long},
		}
		if ack.Context != "7" || !reflect.DeepEqual(got, want) {
			t.Errorf("answer %+v, message %.300v", ack, fmt.Sprintf("%+v", got))
		}
	})
}

func TestInvalidMessagesAreAnsweredInOrder(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		cases := [][2]string{
			{`{"payload":""}`, "ok"},
			{`{`, "send-error:3"},
			{`{"payload":"","properties":{"a":null}}`, "send-error:3"},
			{`{"payload":"","properties":[]}`, "send-error:3"},
			{`{"payload":"","properties":{` + strings.Repeat(`"a":"",`, 1000) + `"b":""}}`, "send-error:3"},
			{`{"payload":"","context":"` + strings.Repeat("c", 2000) + `"}`, "send-error:3"},
			{`{}`, "send-error:7"},
			{`{"payload":"*"}`, "send-error:7"},
			{`{"payload":"","eventTime":"today"}`, "send-error:7"},
			{`{"payload":"` + strings.Repeat("A", 2000) + `"}`, "send-error:8"},
			{`{"payload":"","properties":null,"key":null}`, "ok"},
		}
		p := s.producer("")
		for _, c := range cases {
			p.send("%s", c[0])
		}

		for _, c := range cases {
			p.expectResult(c[1])
		}
	}, func(o *admin.Options, _ *broker.Options) { o.MaxMessageSize = 1000 })
}

func TestAnswerFollowsSync(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		p := s.producer("")
		s.store.Hold()
		p.sendPayloads("a")
		time.Sleep(time.Minute)
		p.expect()
		s.store.Release()
		p.expectResult("ok")
	})
}

func TestShutdownAnswersMessagesInFlight(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		p := s.producer("")
		s.store.Hold()
		p.sendPayloads("a")
		synctest.Wait()
		go s.Close(context.Background())
		p.expect()
		s.store.Release()
		p.expectResult("ok")
		p.expectClose(websocket.StatusGoingAway)
	})
}

func TestUnloadNeitherLosesNorReorders(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		r := s.reader("")
		p := s.producer("")
		volatile := s.dial("consumer/" + topicPath + "/v?subscriptionMode=NonDurable")
		all := numbers(100)
		name := s.topic().Name()
		var unloads sync.WaitGroup
		for part := range slices.Chunk(all, 10) {
			unloads.Go(func() { s.Broker.Unload(t.Context(), name) })
			p.sendPayloads(part...)
			unloads.Wait()
			synctest.Wait()
		}

		for _, want := range all {
			if got := p.expectResult("ok").Context; got != want {
				t.Fatalf("got the answer for %s, want %s", got, want)
			}
		}

		for _, receiver := range []*client{c, r, volatile} {
			receiver.expect(all...)
		}
	})
}

// exceedQuota fills the backlog quota of the topic, and returns its consumer and producer.
func exceedQuota(s *site, policy string) (c, p *client) {
	c = s.consumer("")
	p = s.producer("")
	p.publish(strings.Repeat("x", 2000))
	admintest.MustDo(s.t, s.Server, "POST", admintest.NamespacePath+"/backlogQuota",
		`{"limitSize":1000,"policy":"`+policy+`"}`, http.StatusNoContent)
	time.Sleep(2 * time.Minute) // until the quota is enforced

	return c, p
}

func TestHoldDelaysAnswersUntilBacklogDrains(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c, p := exceedQuota(s, "producer_request_hold")
		p.sendPayloads("a")
		time.Sleep(time.Hour)
		p.expect()
		if _, status := s.tryDial("producer/" + topicPath); status != http.StatusServiceUnavailable {
			t.Errorf("a new producer got status %d", status)
		}

		c.ack(c.next())
		p.expectResult("ok")
		c.expect("a")
	})
}

func TestFullDiskDelaysAnswers(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		p := s.producer("")
		s.store.Hold()
		p.sendPayloads("a", "b")
		synctest.Wait()
		s.store.Fail(edge.ErrStoreFull)
		s.store.Release()
		time.Sleep(time.Minute)
		p.expect()
		s.store.Fail(nil)
		time.Sleep(time.Minute)
		p.expectResult("ok")
		p.expectResult("ok")
		c.expect("a", "b")
	})
}

func TestPublishRateDelaysAnswers(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		p := s.producer("")
		start := time.Now()
		s.admin("POST", "/publishRate", `{"publishThrottlingRateInMsg":1,"publishThrottlingRateInByte":-1}`)
		p.sendPayloads(numbers(10)...)

		for range 10 {
			p.expectResult("ok")
		}

		c.expect(numbers(10)...)
		if took := time.Since(start); took < 5*time.Second {
			t.Errorf("10 messages took %v", took)
		}
	})
}

func TestHeldProducerIsClosedWithoutAnswerIfMemoryIsNeeded(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		_, p := exceedQuota(s, "producer_request_hold")
		p.sendPayloads(strings.Repeat("a", 10_000))
		synctest.Wait()
		limiter := s.Broker.Memory()
		other := limiter.NewClient("other", func(error) {})
		defer other.Close()

		other.NewTransfer(memory.PoolPublish).Hold(limiter.Capacity(memory.PoolPublish))
		go other.Acquire(t.Context(), memory.PoolPublish, 100_000)
		time.Sleep(5 * time.Second)
		if used := s.used(memory.PoolPublish); used != 0 {
			t.Errorf("the producer still holds %d bytes", used)
		}
	})
}

func TestFailPolicyRefusesMessages(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c, p := exceedQuota(s, "producer_exception")
		p.sendPayloads("a")
		p.expectResult("send-error:8")
		c.ack(c.next())
		p.publish("b")
		c.expect("b")
	})
}

func TestSequenceIDsDeduplicate(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		for _, step := range [][2]string{
			{"&initialSequenceId=4", "five"},
			{"&initialSequenceId=4", "five again"},
			{"", "six"},
		} {
			p := s.producer("producerName=p" + step[0])
			p.publish(step[1])
			p.ws.Close(websocket.StatusNormalClosure, "")
		}

		c.expect("five", "six")
	}, func(_ *admin.Options, b *broker.Options) { b.Deduplication = true })
}

func TestNewMessageIsNotConfirmedAsADuplicate(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		idle := s.producer("producerName=p")
		s.admin("PUT", "/unload", "")
		other := s.producer("producerName=p")
		other.publish("other")
		other.ws.Close(websocket.StatusNormalClosure, "")
		idle.sendPayloads("not stored")
		idle.expectResult("send-error:8")
		c.expect("other")
	}, func(_ *admin.Options, b *broker.Options) { b.Deduplication = true })
}

func TestLargeMessagesFromManyProducersFitSmallMemory(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		payload := strings.Repeat("x", 100<<10)
		var all []*client

		for range 4 {
			all = append(all, s.producer(""))
		}

		for _, p := range all {
			go p.sendPayloads(payload)
		}

		for _, p := range all {
			p.expectResult("ok")
		}

		s.reader("messageId=earliest").expect(payload, payload, payload, payload)
	}, smallMemory)
}

func smallMemory(_ *admin.Options, b *broker.Options) { b.Memory = memory.NewLimiter(2 << 20) }

func TestUnfinishedMessageDoesNotBlockOtherProducers(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		w, err := s.producer("").ws.Writer(t.Context(), websocket.MessageText)
		must(t, err)
		w.Write(make([]byte, 300<<10))
		s.producer("").publish("a")
	}, smallMemory)
}
