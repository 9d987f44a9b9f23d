package pulsar

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
)

// The Go client can write SENDs meant for the old producer after its request for the new one.
// Storing them would turn the unanswered messages into duplicates.
func TestNothingOvertakesWhatWasNotAnswered(t *testing.T) {
	for _, late := range []bool{false, true} { // whether the SEND arrives after the broker has closed the producer
		r := serve(t, func(_ *Options, o *broker.Options) { o.Deduplication = true })
		c := r.connect()
		m := producerCmd("overtaken", 1, 1)
		m.ProducerName = proto.String("sensor")
		c.say(m)
		c.hear("PRODUCER_SUCCESS *")
		r.store.Hold()
		c.publish(1, 0, "0")
		c.sync()
		r.store.Fail(errors.New("no space"))
		r.store.Release()
		c.hear("CLOSE_PRODUCER {producer_id:1 *")
		r.store.Fail(nil)
		first := 0
		if late {
			m.Epoch, m.RequestId = num(1), num(2)
			c.say(m)
			c.hear("PRODUCER_SUCCESS *")
			c.publish(1, 0, "0")
			c.hear("SEND_RECEIPT *")
			if err := r.broker.Unload(t.Context(), topicName(t, "overtaken")); err != nil {
				t.Fatal(err)
			}
			c.hear("CLOSE_PRODUCER {producer_id:1 *")
			c.publish(1, 1, "1")
			c.sync()
			first = 1
		}
		m.Epoch, m.RequestId = num(2), num(3)
		c.say(m)
		c.hear("PRODUCER_SUCCESS *")
		c.publish(1, 7, "7")
		c.closed()
		again := r.connect()
		again.say(m)
		again.hear("PRODUCER_SUCCESS *")
		for i := first; i < 8; i++ {
			again.publish(1, uint64(i), "m")
			again.hear(fmt.Sprintf("SEND_RECEIPT {producer_id:1 sequence_id:%d message_id {ledgerId:* entryId:%d} *", i, i))
		}
	}
}

// The client has received CLOSE_PRODUCER, but the store has not yet processed the SEND that
// preceded it.
func TestASuccessorWaitsForTheAnswersBeforeIt(t *testing.T) {
	r := serve(t)
	c := r.connect().producing("overtaken")
	topic, err := r.broker.Open(t.Context(), topicName(t, "overtaken"), false)
	if err != nil {
		t.Fatal(err)
	}
	other, err := topic.AddProducer(t.Context(), edge.ProducerOptions{}, bystander{}, bystander{})
	if err != nil {
		t.Fatal(err)
	}
	failed, sent := make(chan struct{}), make(chan struct{})
	late, goOn := context.WithCancel(t.Context())
	defer goOn()
	r.store.Fail(errors.New("no space"))
	other.Publish(edge.Message{Data: []byte("m"), Meta: edge.EntryMetadata{Messages: 1}}, func(edge.Receipt, error) { close(failed); <-sent })
	<-failed
	r.store.Fail(nil)
	other.Close(func() { <-late.Done() }) // blocks the store between CLOSE_PRODUCER and the SEND's callback
	c.publish(1, 0, "0")
	c.sync()
	close(sent)
	c.hear("CLOSE_PRODUCER {producer_id:1 *")
	c.say(producerCmd("overtaken", 1, 2))
	for range 50 { // a premature response would arrive here
		c.sync()
	}
	goOn()
	c.hear("PRODUCER_SUCCESS *")
	c.publish(1, 7, "7")
	c.closed()
}

// stubProducer is a producer without a connection.
type bystander struct{}

func (bystander) Ready(int64) {}

func (bystander) Closed(error) {}

func (bystander) Alive(context.Context) bool { return true }

func (bystander) Address() string { return "" }

func (bystander) Principal() string { return "" }

func (bystander) Version() string { return "" }
