package websocket_test

import (
	"context"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"wayside/edge/admin/admintest"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

func TestReceiverQueueSizeLimitsUnacknowledgedMessages(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		receivers := []*client{s.consumer("receiverQueueSize=2"), s.reader("receiverQueueSize=2")}
		s.publishBatch("a", "b", "c")
		s.producer("").publish("d", "e")

		for _, c := range receivers {
			first := c.expect("a", "b")
			c.ack(first[1])
			c.ack(c.expect("c")[0], first[0])
			c.expect("d", "e")
		}
	})
}

func TestPullModeSendsOnlyPermittedMessages(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("pullMode=true")
		all := numbers(200)
		s.publishBatch(all...)
		c.expect()
		c.send(`{"type":"permit","permitMessages":1}`)
		c.ack(c.expect("0")...)
		c.expect()
		c.send(`{"type":"permit","permitMessages":198}`)
		c.expect(all[1:199]...)
	})
}

func TestOnlyUnacknowledgedMessagesOfBatchAreRedelivered(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		all := numbers(130)
		s.publishBatch(all...)
		got := c.expect(all...)
		c.ack(slices.Concat(got[:64], got[65:129])...)
		c.ws.Close(websocket.StatusNormalClosure, "")
		c = s.consumer("")
		c.ack(c.expect("64", "129")...)
		if backlog := s.topic().Retention().BacklogBytes(); backlog != 0 {
			t.Errorf("%d bytes of backlog are left", backlog)
		}
	})
}

func TestRedeliveryAfterNackAndTimeout(t *testing.T) {
	for kind, afterNack := range map[string][]string{
		"Shared":     {"a"},
		"Key_Shared": {"a"},
		"Exclusive":  {"a", "c"},
		"Failover":   {"a", "c"},
	} {
		t.Run(kind, func(t *testing.T) {
			run(t, func(t *testing.T, s *site) {
				c := s.consumer("negativeAckRedeliveryDelay=20000&ackTimeoutMillis=60000&subscriptionType=" + kind)
				s.producer("").publish("a", "b", "c")
				got := c.expect("a", "b", "c")
				c.nack(got[0])
				c.ack(got[1])
				time.Sleep(19 * time.Second)
				c.expect()
				c.ack(c.expect(afterNack...)[0])
				time.Sleep(time.Minute - time.Second)
				c.expect("c")
			})
		})
	}
}

func TestDeadLetterPolicyMovesMessage(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		dead := s.dial("consumer/" + topicPath + "-s-DLQ/d")
		c := s.consumer("subscriptionType=Shared&maxRedeliverCount=1&negativeAckRedeliveryDelay=100")
		s.producer("").send(`{"payload":"YQ==","key":"k","properties":{"p":"v"}}`)
		c.nack(c.expect("a")[0])
		c.nack(c.expect("a")[0])
		m := dead.expect("a")[0]
		if m.Key != "k" || m.Properties["p"] != "v" || m.Properties["REAL_TOPIC"] != "persistent://public/default/t" {
			t.Errorf("dead letter: %+v", m)
		}

		c.expect()
		if backlog := s.topic().Retention().BacklogBytes(); backlog != 0 {
			t.Errorf("%d bytes of backlog are left", backlog)
		}
	})
}

func TestMessageStaysInBacklogIfDeadLetterTopicRefusesIt(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		_, err := s.Broker.Terminate(t.Context(), admintest.OpenTopic(t, s.Server, "dead").Name())
		must(t, err)
		c := s.consumer("subscriptionType=Shared&maxRedeliverCount=1&deadLetterTopic=dead&ackTimeoutMillis=1000")
		s.producer("").publish("a")
		time.Sleep(time.Minute)
		c.expect("a", "a")
		if s.topic().Retention().BacklogBytes() == 0 || !strings.Contains(s.log.String(), "failed to dead-letter") {
			t.Error("the message was acknowledged, or the failure was not logged")
		}
	})
}

func TestDelayedMessageWaits(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("subscriptionType=Shared")
		s.producer("").send(`{"payload":"YQ==","deliverAfterMs":60000}`)
		time.Sleep(55 * time.Second)
		c.expect()
		c.expect("a")
	})
}

func TestReaderStartsAfterMessageID(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.consumer("") // retains the messages
		s.producer("").publish("a")
		s.publishBatch("b", "c")
		all := []string{"a", "b", "c"}
		for i, m := range s.reader("messageId=earliest").expect(all...) {
			s.reader("messageId=" + url.QueryEscape(m.MessageID)).expect(all[i+1:]...)
		}

		s.reader("messageId=latest").expect()
	})
}

func TestEndOfTopicFollowsTermination(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		receivers := []*client{s.consumer(""), s.reader("")}
		s.producer("").publish("a")
		check := func(want bool) {
			synctest.Wait()

			for _, c := range receivers {
				c.send(`{"type":"isEndOfTopic"}`)
				if got := c.next().EndOfTopic; got == nil || *got != want {
					t.Fatalf("endOfTopic is not %t", want)
				}
			}
		}

		for _, c := range receivers {
			c.ack(c.next())
		}

		check(false)
		_, err := s.Broker.Terminate(t.Context(), s.topic().Name())
		must(t, err)
		check(true)
	})
}

func TestUnsubscribeDeletesSubscription(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		c := s.consumer("")
		c.send(`{"type":"unsubscribe"}`)
		c.expectClose(websocket.StatusNormalClosure)
		if names := s.topic().Subscriptions().Names(); len(names) > 0 {
			t.Errorf("subscriptions: %v", names)
		}
	})
}

func TestPartitionsAreUsedAndDiscovered(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.admin("PUT", "/partitions", "2")
		c := s.consumer("receiverQueueSize=1")
		p := s.producer("messageRoutingMode=RoundRobinPartition")
		p.publish("a", "a")
		s.admin("POST", "/partitions", "3")
		p.publish("a", "a", "a")
		time.Sleep(time.Minute)

		for range 5 {
			c.ack(c.expect("a")...)
		}

		for i := range 3 {
			partition := admintest.OpenTopic(t, s.Server, fmt.Sprint("t-partition-", i))
			if in, backlog := partition.Stats().MsgIn, partition.Retention().BacklogBytes(); in == 0 || backlog != 0 {
				t.Errorf("partition %d has got %d messages and has %d bytes of backlog", i, in, backlog)
			}
		}
	})
}

func TestNonPersistentTopic(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		receivers := []*client{
			s.dial("consumer/non-" + topicPath + "/s?receiverQueueSize=2"), s.dial("reader/non-" + topicPath),
		}
		p := s.dial("producer/non-" + topicPath)
		for range 2 {
			p.publish("a", "b")

			for _, c := range receivers {
				c.ack(c.expect("a", "b")...)
			}
		}
	})
}

func TestUnreadableEntryClosesConnectionAndStaysInBacklog(t *testing.T) {
	for name, change := range map[string]func(*pulsarpb.MessageMetadata){
		"chunk": func(m *pulsarpb.MessageMetadata) {
			m.Uuid = new("u")
			m.NumChunksFromMsg = new(int32(2))
		},
		"encrypted": func(m *pulsarpb.MessageMetadata) {
			m.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: new("k"), Value: []byte{1}}}
		},
		"too large": func(m *pulsarpb.MessageMetadata) {
			m.Compression = pulsarpb.CompressionType_ZSTD.Enum()
			m.UncompressedSize = new(uint32(math.MaxUint32))
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, s *site) {
				c := s.consumer("")
				s.publishEntry(admintest.Entry(t, []byte("x"), change))
				c.expectClose(websocket.StatusUnsupportedData)
				if s.topic().Retention().BacklogBytes() == 0 {
					t.Error("the entry was acknowledged")
				}
			})
		})
	}
}

// A message whose write is shared with the next one must arrive, whatever happens to the next one.
func TestBacklogOfMixedEntriesArrivesWhole(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		first := s.consumer("")
		first.ws.Close(websocket.StatusNormalClosure, "")
		synctest.Wait()

		want := append(numbers(100), strings.Repeat("m", 3000), "a", strings.Repeat("l", 40_000), "b")
		producer := s.producer("")
		producer.publish(want...)
		s.publishBatch("c", "d", "e")
		producer.publish("f", "g")
		s.publishEntry(admintest.Entry(t, []byte("x"), func(m *pulsarpb.MessageMetadata) {
			m.EncryptionKeys = []*pulsarpb.EncryptionKeys{{Key: new("k"), Value: []byte{1}}}
		}))

		c := s.consumer("")
		for _, payload := range append(want, "c", "d", "e", "f", "g") {
			if got := c.next().Payload; string(got) != payload {
				t.Fatalf("got %.40q, want %.40q", got, payload)
			}
		}

		c.expectClose(websocket.StatusUnsupportedData)
	})
}

// needReadMemory waits until all read memory is free, which must take at most five seconds.
func needReadMemory(s *site) {
	s.t.Helper()
	synctest.Wait()
	if s.used(memory.PoolRead) == 0 {
		s.t.Fatal("no read memory is in use")
	}

	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()

	lease, err := s.Broker.Memory().Acquire(ctx, memory.PoolRead, s.Broker.Memory().Limit())
	must(s.t, err)
	lease.Release()
}

func TestClientThatNeverReadsLosesItsMemory(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.dialSilent("consumer/" + topicPath + "/s")
		s.producer("").publish("a", "b")
		needReadMemory(s)
		s.consumer("").expect("a", "b")
	})
}

func TestClientThatNeverReadsIsDisconnected(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.dialSilent("consumer/" + topicPath + "/s")
		s.producer("").publish("a")
		time.Sleep(40 * time.Second)
		if used := s.used(memory.PoolRead); used != 0 {
			t.Errorf("%d bytes are still leased", used)
		}
	})
}

func TestHalfSentBatchIsReturnedAndResumed(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		receivers := []*client{s.consumer("receiverQueueSize=2"), s.reader("receiverQueueSize=2")}
		s.publishBatch("a", "b", "c")
		s.producer("").publish("d")
		needReadMemory(s)

		for _, c := range receivers {
			got := c.expect("a", "b")
			c.ack(got[0])
			c.expect("c")
			c.ack(got[1])
			c.expect("d")
		}
	})
}

func TestStalledConsumerQueuesFewSmallMessages(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.dialSilent("consumer/" + topicPath + "/s?receiverQueueSize=1000")
		producer := s.producer("")

		for range 500 {
			producer.publish("x")
		}

		synctest.Wait()

		if queued := s.topic().Stats().MsgOut; queued == 0 || queued > 100 {
			t.Errorf("%d messages were dispatched to a client that reads nothing", queued)
		}
	})
}
