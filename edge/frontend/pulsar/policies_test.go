package pulsar

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// setPolicies changes the policies of a topic, or of its namespace if topic is empty.
func (f *fixture) setPolicies(topic string, change func(*catalog.Policies)) {
	f.t.Helper()
	of := "public/default"
	if topic != "" {
		of = public + topic
	}

	err := f.broker.UpdatePolicies(f.t.Context(), of, func(p *catalog.Policies) error { change(p); return nil })
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) publishRate(topic string, rate *catalog.PublishRate) {
	f.t.Helper()
	f.setPolicies(topic, func(p *catalog.Policies) { p.PublishRate = rate })
}

func receiptOf(sequence int) string {
	return fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d *", sequence)
}

// Throttled sends do not delay PINGs or other topics on the connection, and errors stay in order.
func TestThrottledSendsDoNotBlockTheConnection(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("slow").withConsumer("slow", "s", shared, 1)
	c.send(producerCmd("free", 2, 2))
	c.expect("PRODUCER_SUCCESS {request_id:2 *")
	f.publishRate("slow", &catalog.PublishRate{Messages: 2})

	for i := range 6 {
		c.publish(1, uint64(i), "m")
	}

	bad := entryOf(t, 6, 0, []byte("bad"))
	bad[len(bad)-1] ^= 1
	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(6)}, bad)
	c.expect(receiptOf(0), receiptOf(1))
	c.sync()
	c.publish(2, 0, "m")
	c.expect("SEND_RECEIPT {producer_id:2 *")
	c.send(closeProducerCmd(1, 9))
	c.sync()
	f.publishRate("slow", &catalog.PublishRate{})
	c.expect(receiptOf(2), receiptOf(3), receiptOf(4), receiptOf(5),
		"SEND_ERROR {producer_id:1 sequence_id:6 error:ChecksumError *", "SUCCESS {request_id:9}")
}

func TestPublishRateLimit(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		c := dial()
		if _, err := c.Connect(); err != nil {
			t.Fatal(err)
		}

		c.withProducer("slow")
		f.publishRate("slow", &catalog.PublishRate{Messages: 50})
		begun := time.Now()

		for i := range 100 {
			c.publish(1, uint64(i), "m")
		}

		for i := range 100 {
			c.expect(receiptOf(i))
		}

		if elapsed := time.Since(begun); elapsed < 950*time.Millisecond || elapsed > 3*time.Second {
			t.Errorf("100 messages took %v at 50 per second", elapsed)
		}
	})
}

// Throttled sends use all reply slots, which pauses reading. Their memory is released however the
// wait ends.
func TestThrottledSendsAreBounded(t *testing.T) {
	for name, end := range map[string]func(f *fixture, c *client){
		"client disconnects": func(f *fixture, c *client) {
			c.Close()
			f.onlySession().fail(errKeepaliveTimeout) // a paused session notices only when a write fails
			eventually(f.t, "the session has ended", func() bool { return f.server.Sessions() == 0 })
		},
		"the topic is closed": func(f *fixture, c *client) {
			f.unload("slow")
			c.expect("CLOSE_PRODUCER {producer_id:1 *").sync()
		},
		"the rate is removed": func(f *fixture, c *client) {
			f.publishRate("slow", nil)

			for i := range 20 {
				c.expect(receiptOf(i + 1))
			}
		},
		"the server stops": func(f *fixture, c *client) {
			ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
			defer cancel()

			if err := f.server.Close(ctx); err != nil {
				f.t.Error(err)
			}

			for i := range 4 {
				c.expect(receiptOf(i + 1))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := serve(t, func(o *Options, _ *broker.Options) { o.Replies = 4 })
			c := f.connect().withProducer("slow")
			f.publishRate("slow", &catalog.PublishRate{Bytes: 1})

			for i := range 21 {
				c.publish(1, uint64(i), "m")
			}

			c.expect(receiptOf(0))
			s := f.onlySession()
			eventually(t, "reading is paused", s.reader.paused.Load)
			end(f, c)

			eventually(t, "the memory of the sends is released", func() bool {
				used, _ := f.broker.Memory().Usage(memory.PoolPublish)
				return used == 0
			})
		})
	}
}

// Large throttled sends leave memory for other topics.
func TestThrottledSendsLeaveMemoryForOthers(t *testing.T) {
	f := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(8 << 20) })
	_, limit := f.broker.Memory().Usage(memory.PoolPublish)
	c := f.connect().withProducer("slow")
	free := f.connect().withProducer("free")
	f.publishRate("slow", &catalog.PublishRate{Messages: 1})
	body := bytes.Repeat([]byte("m"), 100<<10)
	sent := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < 40 && err == nil; i++ {
			err = c.SendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(uint64(i))},
				entryOf(t, uint64(i), 0, body))
		}

		sent <- err
	}()
	eventually(t, "the throttle's memory quota is used", func() bool {
		used, _ := f.broker.Memory().Usage(memory.PoolPublish)
		return used > limit/5
	})

	for i := range 50 {
		free.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(uint64(i))},
			entryOf(t, uint64(i), 0, body))
		free.expect(receiptOf(i))
	}

	if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used > limit/4+300<<10 {
		t.Errorf("%d of %d bytes are held", used, limit)
	}

	f.publishRate("slow", nil)

	for i := range 40 {
		c.expect(receiptOf(i))
	}

	if err := <-sent; err != nil {
		t.Error(err)
	}
}

// The responses match Pulsar 4.0.7.
func TestEncryptionRequiredPolicy(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect().withProducer("e")
	f.setPolicies("", func(p *catalog.Policies) { p.EncryptionRequired = new(true) })
	c.expect("CLOSE_PRODUCER {producer_id:1 request_id:18446744073709551615}")
	c.send(producerCmd("e", 2, 2))
	c.expect(`ERROR {request_id:2 error:MetadataError message:"Encryption is required in ` + public + `e"}`)
	encrypted := producerCmd("e", 3, 3)
	encrypted.Encrypted = proto.Bool(true)
	c.send(encrypted)
	c.expect("PRODUCER_SUCCESS {request_id:3 *")
	c.publish(3, 7, "plain")
	c.expect(`SEND_ERROR {producer_id:3 sequence_id:7 error:MetadataError message:"Messages must be encrypted"}`)
	data, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName: proto.String("p"), SequenceId: num(8), PublishTime: num(1),
		EncryptionKeys: []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte("v")}},
	}, []byte("secret"))
	if err != nil {
		t.Fatal(err)
	}

	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(3), SequenceId: num(8)}, data)
	c.expect("SEND_RECEIPT {producer_id:3 sequence_id:8 *")
}

// A policy violation fails only that request, as in Pulsar 4.0.7.
func TestPolicyViolationsAreRefused(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("m")
	f.setPolicies("m", func(p *catalog.Policies) {
		p.SubscriptionTypes = &[]string{"Shared"}
		p.MessageSize = new(int64(100))
		p.DelayedDelivery = &catalog.DelayedDelivery{Active: true, MaxDelay: 5000}
	})
	c.send(subscribeCmd("m", "s", exclusive, 1, 11))
	c.expect(`ERROR {request_id:11 error:NotAllowedError message:"Topic[{` + public +
		`m}] doesn't support Exclusive sub type!"}`)
	c.withConsumer("m", "s", shared, 1)
	plain := len(entryOf(t, 1, 0, nil))
	for size, answer := range map[int]string{
		100: "SEND_RECEIPT {producer_id:1 *",
		101: `SEND_ERROR {producer_id:1 sequence_id:101 error:NotAllowedError message:"Exceed maximum message size"}`,
	} {
		c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(uint64(size))},
			entryOf(t, 1, 0, make([]byte, size-plain)))
		c.expect(answer)
	}

	late, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName: proto.String("p"), SequenceId: num(1), PublishTime: num(1000), DeliverAtTime: proto.Int64(6001),
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	c.sendEntry(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(102)}, late)
	c.expect(
		`SEND_ERROR {producer_id:1 sequence_id:102 error:NotAllowedError message:"Exceeds max allowed delivery delay of 5000 milliseconds"}`)
}
