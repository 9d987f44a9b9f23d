package pulsar

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

func TestUnknownIDs(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(
		ackCmd(9, 50, id(1, 1)), flowCmd(9, 10),
		&pulsarpb.CommandRedeliverUnacknowledgedMessages{ConsumerId: num(9)},
	)
	c.sync()
	c.send(&pulsarpb.CommandUnsubscribe{ConsumerId: num(9), RequestId: num(51)})
	c.expect(`ERROR {request_id:51 error:MetadataError message:"Consumer not found"}`)
	c.send(&pulsarpb.CommandSeek{ConsumerId: num(9), RequestId: num(52), MessageId: id(1, 1)})
	c.expect(`ERROR {request_id:52 error:MetadataError message:"Consumer not found"}`)
	c.send(lastIDCmd(9, 53))
	c.expect(`ERROR {request_id:53 error:MetadataError message:"Consumer not found"}`)
	c.send(closeConsumerCmd(9, 55), closeProducerCmd(9, 56))
	c.expect("SUCCESS {request_id:55}", "SUCCESS {request_id:56}")
	c.send(&pulsarpb.CommandWatchTopicListClose{RequestId: num(57), WatcherId: num(9)})
	c.expect("SUCCESS {request_id:57}")
	c.send(&pulsarpb.CommandConsumerStats{RequestId: num(54), ConsumerId: num(9)})
	c.expect(`CONSUMER_STATS_RESPONSE {request_id:54 error_code:ConsumerNotFound error_message:"Consumer not found"}`)
}

func TestRepeatedProducerID(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(producerCmd("ids", 1, 1))
	const first = `producer_name:"standalone-0-0" last_sequence_id:-1 schema_version:"" producer_ready:true}`
	c.expect("PRODUCER_SUCCESS {request_id:1 " + first)
	c.send(producerCmd("ids", 1, 2))
	c.expect("PRODUCER_SUCCESS {request_id:2 " + first)
	c.send(producerCmd("ids2", 1, 3))
	c.expect("PRODUCER_SUCCESS {request_id:3 " + first)
	m := producerCmd("ids", 1, 4)
	m.ProducerName = proto.String("other")
	c.send(m)
	c.expect("PRODUCER_SUCCESS {request_id:4 " + first)
}

func TestRepeatedConsumerID(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(subscribeCmd("ids", "s", exclusive, 1, 5))
	c.expect("SUCCESS {request_id:5}")
	c.send(subscribeCmd("ids", "s", exclusive, 1, 6), subscribeCmd("ids", "s2", shared, 1, 7))
	c.expect("SUCCESS {request_id:6}", "SUCCESS {request_id:7}")
}

func TestRepeatedProducerIDDuringCreation(t *testing.T) {
	f := serve(t)
	c := f.connect()
	f.store.Hold()
	first := producerCmd("ids3", 2, 60)
	first.ProducerAccessMode = pulsarpb.ProducerAccessMode_Exclusive.Enum() // waits for a commit
	c.send(first, producerCmd("ids3", 2, 61))
	c.expect(`ERROR {request_id:61 error:ServiceNotReady message:"Producer is already present on the connection"}`)
	f.store.Release()
	c.expect("PRODUCER_SUCCESS {request_id:60 *")
}

func TestRepeatedConsumerIDDuringCreation(t *testing.T) {
	f := serve(t)
	c := f.connect()
	f.store.Hold()
	c.send(subscribeCmd("ids3", "s", shared, 2, 62), subscribeCmd("ids3", "s", shared, 2, 63))
	c.expect(`ERROR {request_id:63 error:ServiceNotReady message:"Consumer is already present on the connection"}`)
	f.store.Release()
	c.expect("SUCCESS {request_id:62}")
}

func TestCloseCancelsCreation(t *testing.T) {
	f := serve(t)
	c := f.connect()
	f.store.Hold()
	exclusiveProducer := producerCmd("ids4", 3, 64)
	exclusiveProducer.ProducerAccessMode = pulsarpb.ProducerAccessMode_Exclusive.Enum() // waits for a commit
	c.send(exclusiveProducer, closeProducerCmd(3, 65), subscribeCmd("ids4", "s", exclusive, 3, 66),
		closeConsumerCmd(3, 67))
	c.expect("SUCCESS {request_id:65}", "SUCCESS {request_id:67}")
	// Reusing the IDs waits until the canceled requests are rolled back.
	exclusiveProducer.RequestId = num(68)
	c.send(exclusiveProducer, subscribeCmd("ids4", "s", exclusive, 3, 69))
	c.sync()
	f.store.Release()
	c.expectAnyOrder("PRODUCER_SUCCESS {request_id:68 *", "SUCCESS {request_id:69}")
	c.sync()
}

func TestZeroPermitsCloseTheConnection(t *testing.T) {
	f := serve(t)
	c := f.connect().withConsumer("ids", "s", exclusive, 1)
	c.send(flowCmd(1, 0))
	c.expectClosed()
}

func TestSendAfterCloseProducerClosesTheConnection(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("ids")
	c.send(closeProducerCmd(1, 70))
	c.expect("SUCCESS {request_id:70}")
	c.publish(1, 0, "late")
	c.expectClosed()
}

func TestSendsAfterTheBrokersCloseAreIgnored(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect().withProducer("unloaded").withConsumer("unloaded", "s", shared, 1)
	c.send(flowCmd(1, 10))
	c.sync()
	f.unload("unloaded")
	c.expectAnyOrder("CLOSE_PRODUCER {producer_id:1 request_id:18446744073709551615}",
		"CLOSE_CONSUMER {consumer_id:1 request_id:18446744073709551615}")
	c.publish(1, 0, "late")
	c.send(flowCmd(1, 1), ackCmd(1, 3, id(1, 1)))
	c.sync()
	again := producerCmd("unloaded", 1, 4)
	again.Epoch = num(1)
	c.send(again)
	c.expect("PRODUCER_SUCCESS {request_id:4 *")
	c.send(subscribeCmd("unloaded", "s", shared, 1, 5))
	c.expect("SUCCESS {request_id:5}")
	c.publish(1, 0, "again")
	c.expect("SEND_RECEIPT {producer_id:1 sequence_id:0 *")
	c.send(flowCmd(1, 1))
	c.expect(`MESSAGE {consumer_id:1 *"again"`)
}

func TestClosingIDsClosedByBrokerSucceeds(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect().withProducer("unloaded").withConsumer("unloaded", "s", shared, 1)
	f.unload("unloaded")
	c.expectAnyOrder("CLOSE_PRODUCER *", "CLOSE_CONSUMER *")
	c.send(closeProducerCmd(1, 8), closeConsumerCmd(1, 9))
	c.expect("SUCCESS {request_id:8}", "SUCCESS {request_id:9}")
}

func TestProducersAndConsumersAreLimitedPerConnection(t *testing.T) {
	f := serve(t, limits(2, 2))
	c := f.connect()
	c.send(producerCmd("t", 1, 1))
	c.expect("PRODUCER_SUCCESS *")
	c.send(producerCmd("t", 2, 2))
	c.expect("PRODUCER_SUCCESS *")
	c.send(producerCmd("t", 3, 3))
	c.expect(`ERROR {request_id:3 error:NotAllowedError message:"at most 2 producers per connection"}`)
	c.send(closeProducerCmd(1, 4))
	c.expect("SUCCESS {request_id:4}")
	c.send(producerCmd("t", 3, 5))
	c.expect("PRODUCER_SUCCESS {request_id:5 *")
	c.withConsumer("t", "a", shared, 1).withConsumer("t", "b", shared, 2)
	c.send(subscribeCmd("t", "c", shared, 3, 6))
	c.expect(`ERROR {request_id:6 error:NotAllowedError message:"at most 2 consumers per connection"}`)
}

// The C++ client uses the same request ID for concurrent lookups and other requests, and Java's IDs
// are large.
func TestRequestIDsNeedNotBeUnique(t *testing.T) {
	f := serve(t)
	c := f.connect()
	f.store.Hold()
	const n = 1<<63 - 5
	p := producerCmd("same", 1, n)
	p.ProducerAccessMode = pulsarpb.ProducerAccessMode_Exclusive.Enum() // waits for a commit
	c.send(p, subscribeCmd("same", "s", shared, 1, n), &pulsarpb.CommandLookupTopic{
		Topic:     proto.String(public + "same"),
		RequestId: num(n),
	},
		&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(public + "same"), RequestId: num(n)})
	c.expect("LOOKUP_RESPONSE {*request_id:9223372036854775803 *",
		"PARTITIONED_METADATA_RESPONSE {*request_id:9223372036854775803 *")
	f.store.Release()
	c.expectAnyOrder("PRODUCER_SUCCESS {request_id:9223372036854775803 *", "SUCCESS {request_id:9223372036854775803}")
}

func TestZeroIsAValidID(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(producerCmd("zero", 0, 0), subscribeCmd("other", "s", shared, 0, 0))
	c.expectAnyOrder("PRODUCER_SUCCESS {request_id:0 *", "SUCCESS {request_id:0}")
	c.send(subscribeCmd("zero", "s", shared, 1, 0), flowCmd(1, 1))
	c.expect("SUCCESS {request_id:0}")
	c.publish(0, 0, "first")
	c.send(flowCmd(1, 1))
	c.expectAnyOrder("SEND_RECEIPT {producer_id:0 sequence_id:0 *", `MESSAGE {consumer_id:1 *"first"`)
	c.send(closeConsumerCmd(0, 0), closeProducerCmd(0, 0))
	c.expectAnyOrder("SUCCESS {request_id:0}", "SUCCESS {request_id:0}")
	c.sync()
}

// The Go client drops notifications that arrive right after the response to SUBSCRIBE or PRODUCER.
// They wait for its first command for the ID, or for confirmDelay.
func TestNotificationsWaitUntilIDIsConfirmed(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		const active, closeConsumer = "ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}",
			"CLOSE_CONSUMER {consumer_id:* request_id:18446744073709551615}"
		c.withConsumer("known", "a", failover, 1)
		c.sync()
		c.send(flowCmd(1, 10))
		c.expect(active)

		start := time.Now()
		c.withConsumer("known", "b", failover, 2)
		c.sync()
		c.expect("ACTIVE_CONSUMER_CHANGE {consumer_id:2 is_active:true}")
		if waited := time.Since(start); waited != confirmDelay {
			t.Errorf("without a command, the notification took %v, want confirmDelay", waited)
		}

		c.withConsumer("known", "c", shared, 3).withProducer("known")
		f.unload("known")
		c.expectAnyOrder(closeConsumer, closeConsumer) // consumers 1 and 2 are confirmed
		c.sync()
		c.send(flowCmd(3, 10)) // confirms an ID that is already closed
		c.expect("CLOSE_CONSUMER {consumer_id:3 *")
		c.publish(1, 0, "lost")
		c.expect("CLOSE_PRODUCER {producer_id:1 request_id:18446744073709551615}")
		c.sync()
	})
}

// A timer for each of thousands of idle producers would start as many goroutines at once.
func TestNotificationForAnOldIDDoesNotWait(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		c.withProducer("idle")
		time.Sleep(confirmDelay)
		start := time.Now()
		f.unload("idle")
		c.expect("CLOSE_PRODUCER {producer_id:1 *")
		if waited := time.Since(start); waited != 0 {
			t.Errorf("the notification took %v, want none", waited)
		}
	})
}

// Only the last of several pending changes is sent.
func TestActiveChangesAreCoalesced(t *testing.T) {
	f := serve(t)
	c := f.connect().withConsumer("merged", "s", shared, 1)
	c.sync()
	s := f.onlySession()
	entry := s.consumerCmds.consumers.entries[1]
	s.out.mu.Lock()
	entry.confirmed.Store(true)
	s.out.mu.Unlock()
	s.out.mu.Lock()
	for i := range 5 {
		entry.active = becameInactive
		if i%2 == 0 {
			entry.active = becameActive
		}

		entry.notifyLocked(s.out, entry)
	}

	entry.notifyEnd = true
	s.out.mu.Unlock()
	s.out.wake()
	c.expect("ACTIVE_CONSUMER_CHANGE {consumer_id:1 is_active:true}")
	c.sync()
}

func TestUnloadClosesManyConsumers(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect()
	const n = 300
	go func() {
		for i := range uint64(n) {
			c.send(subscribeCmd("many", "s"+string(rune('a'+i%26)), pulsarpb.CommandSubscribe_Shared, i, i))
		}
	}()
	seen := map[uint64]bool{}
	for len(seen) < n {
		seen[c.receive().GetSuccess().GetRequestId()] = true
	}

	f.unload("many")
	closed := map[uint64]bool{}
	for len(closed) < n {
		closed[c.receive().GetCloseConsumer().GetConsumerId()] = true
	}

	c.sync()
}

// countingHandle counts how often its registry examines it.
type countingHandle struct {
	handle
	visits *int
}

func (h *countingHandle) base() *handle {
	*h.visits++
	return &h.handle
}

func TestRefusalsDoNotScanTheRegistry(t *testing.T) {
	const limit = 1000
	r := registry[*countingHandle]{limit: limit}
	visits := 0

	for id := uint64(0); r.checkLimit("consumers") == nil; id++ {
		r.put(&countingHandle{handle{id: id}, &visits})
	}

	visits = 0

	for range 100 {
		if r.checkLimit("consumers") == nil {
			t.Fatal("the limit was exceeded")
		}
	}

	if visits > limit {
		t.Errorf("100 refusals have examined %d entries", visits)
	}
}
