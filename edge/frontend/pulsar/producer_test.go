package pulsar

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

func TestEmptyProducerNameCountsAsNone(t *testing.T) {
	f := serve(t)
	c := f.connect()
	m := producerCmd("named", 1, 1)
	m.ProducerName = proto.String("")
	m.InitialSubscriptionName = proto.String("")
	c.send(m)
	c.expect(
		`PRODUCER_SUCCESS {request_id:1 producer_name:"standalone-0-0" last_sequence_id:-1 schema_version:"" producer_ready:true}`)
}

func TestInitialSubscriptionIsCreated(t *testing.T) {
	f := serve(t)
	c := f.connect()
	m := producerCmd("with-initial", 1, 1)
	m.InitialSubscriptionName = proto.String("first")
	c.send(m)
	c.expect("PRODUCER_SUCCESS *")
	c.publish(1, 0, "before any consumer")
	c.expect("SEND_RECEIPT *")
	late := subscribeCmd("with-initial", "first", shared, 1, 2)
	late.InitialPosition = pulsarpb.CommandSubscribe_Latest.Enum()
	c.send(late, flowCmd(1, 10))
	c.expect("SUCCESS {request_id:2}")
	c.send(flowCmd(1, 10))
	c.expect(`MESSAGE *"before any consumer"`)
}

func TestAccessModes(t *testing.T) {
	t.Parallel()
	f := serve(t)
	c := f.connect()
	d := f.connect()
	with := func(mode pulsarpb.ProducerAccessMode, producer, request uint64) *pulsarpb.CommandProducer {
		m := producerCmd("modes", producer, request)
		m.ProducerAccessMode = &mode
		return m
	}
	const (
		sharedMode = pulsarpb.ProducerAccessMode_Shared
		exclusive  = pulsarpb.ProducerAccessMode_Exclusive
		wait       = pulsarpb.ProducerAccessMode_WaitForExclusive
		fence      = pulsarpb.ProducerAccessMode_ExclusiveWithFencing
	)
	c.send(with(sharedMode, 1, 1))
	c.expect("PRODUCER_SUCCESS {request_id:1 *producer_ready:true}")
	c.send(with(exclusive, 2, 2))
	c.expect(`ERROR {request_id:2 error:ProducerFenced message:"Topic has existing shared producers"}`)
	d.send(with(wait, 1, 3))
	d.expect(
		`PRODUCER_SUCCESS {request_id:3 producer_name:"*" last_sequence_id:-1 schema_version:"" producer_ready:false}`)
	c.send(with(sharedMode, 3, 4))
	c.expect(`ERROR {request_id:4 error:ProducerBusy message:"Topic has an existing exclusive producer: null"}`)
	c.send(closeProducerCmd(1, 5))
	c.expect("SUCCESS {request_id:5}")
	d.expect(
		`PRODUCER_SUCCESS {request_id:3 producer_name:"*" last_sequence_id:-1 schema_version:"" topic_epoch:0 producer_ready:true}`)
	d.publish(1, 0, "owner")
	d.expect("SEND_RECEIPT *")
	c.send(with(wait, 6, 8))
	c.expect("PRODUCER_SUCCESS {request_id:8 *producer_ready:false}")
	c.send(with(fence, 7, 9))
	c.expectAnyOrder(
		"PRODUCER_SUCCESS {request_id:9 *topic_epoch:1 producer_ready:true}",
		`ERROR {request_id:8 error:ProducerFenced message:"Fenced out"}`,
	)
	d.expect("CLOSE_PRODUCER {producer_id:1 request_id:18446744073709551615}")
	d.publish(1, 1, "fenced")
	d.sync()
	old := with(exclusive, 1, 10)
	old.TopicEpoch = num(0)
	d.send(old)
	d.expect(`ERROR {request_id:10 error:ProducerFenced message:"Topic has an existing exclusive producer: *"}`)
}

func TestWaitingProducerMayNotSend(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("waiting")
	d := f.connect()
	m := producerCmd("waiting", 1, 3)
	m.ProducerAccessMode = pulsarpb.ProducerAccessMode_WaitForExclusive.Enum()
	d.send(m)
	d.expect("PRODUCER_SUCCESS {*producer_ready:false}")
	d.publish(1, 0, "too early")
	d.expectClosed()
	c.publish(1, 0, "undisturbed")
	c.expect("SEND_RECEIPT *")
}

func TestProducerSuccessAlwaysHasSchemaVersion(t *testing.T) {
	c := serve(t).connect()
	m := c.roundTrip(producerCmd("plain", 1, 1)).GetProducerSuccess()
	if m.SchemaVersion == nil || len(m.SchemaVersion) != 0 {
		t.Errorf("without a schema: %v", m)
	}

	p := producerCmd("typed", 2, 2)
	p.Schema = schemaOf(pulsarpb.Schema_String, "")
	if m := c.roundTrip(p).GetProducerSuccess(); len(m.SchemaVersion) != 8 {
		t.Errorf("with a schema: %v", m)
	}
}

func TestWaitForExclusiveGetsTwoResponses(t *testing.T) {
	t.Parallel()
	f := serve(t)
	owner := f.connect()
	m := producerCmd("turns", 1, 1)
	m.ProducerAccessMode = pulsarpb.ProducerAccessMode_Exclusive.Enum()
	owner.send(m)
	owner.expect("PRODUCER_SUCCESS *")
	c := f.connect()
	m = producerCmd("turns", 1, 77)
	m.ProducerAccessMode = pulsarpb.ProducerAccessMode_WaitForExclusive.Enum()
	if got := c.roundTrip(m).GetProducerSuccess(); got == nil || got.GetProducerReady() || got.GetRequestId() != 77 {
		t.Fatalf("first response = %v", got)
	}

	owner.send(closeProducerCmd(1, 2))
	owner.expect("SUCCESS {request_id:2}")
	got := c.receive().GetProducerSuccess()
	if !got.GetProducerReady() || got.GetRequestId() != 77 || got.TopicEpoch == nil || got.SchemaVersion == nil {
		t.Fatalf("second response = %v", got)
	}
}

func TestAccessModeConflictCodes(t *testing.T) {
	f := serve(t)
	refusal := func(topic string, first, second pulsarpb.ProducerAccessMode) string {
		c := f.connect()
		a := producerCmd(topic, 1, 1)
		b := producerCmd(topic, 2, 2)
		a.ProducerAccessMode = &first
		b.ProducerAccessMode = &second
		c.send(a)
		c.expect("PRODUCER_SUCCESS *")

		return c.roundTrip(b).GetError().GetError().String()
	}
	const sharedMode, exclusiveMode = pulsarpb.ProducerAccessMode_Shared, pulsarpb.ProducerAccessMode_Exclusive
	for want, got := range map[string]string{
		"Shared after Exclusive: ProducerBusy": "Shared after Exclusive: " +
			refusal("a", exclusiveMode, sharedMode),
		"Exclusive after Shared: ProducerFenced": "Exclusive after Shared: " +
			refusal("b", sharedMode, exclusiveMode),
		"Exclusive after Exclusive: ProducerFenced": "Exclusive after Exclusive: " +
			refusal("c", exclusiveMode, exclusiveMode),
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
