package uplink

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

// chunk stores one chunk of a message.
func (fx *fixture) chunk(topic, uuid string, id, of int32, total int, payload string) {
	fx.t.Helper()
	fx.put(topic, &pulsarpb.MessageMetadata{
		Uuid:              &uuid,
		NumChunksFromMsg:  &of,
		ChunkId:           &id,
		TotalChunkMsgSize: proto.Int32(int32(total)),
		PartitionKey:      proto.String("k"),
	}, edge.EntryMetadata{Chunk: edge.Chunk{UUID: uuid, ID: id, Total: of}}, []byte(payload))
}

// Chunked messages are forwarded whole, in the order of their last chunks. Interleaved messages are
// sent first.
func TestChunksAreReassembled(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.chunk("in-a", "u", 0, 3, 9, "one")
	fx.publish("in-a", 0, 1)
	fx.chunk("in-a", "v", 0, 2, 8, "half")
	fx.chunk("in-a", "u", 1, 3, 9, "two")
	fx.chunk("in-a", "u", 1, 3, 9, "two") // a client resends unconfirmed chunks
	fx.expect("out-a", 1)
	if s := fx.status("in-a", func(s TopicStatus) bool { return s.Sent == 1 }); s.Backlog != 5 {
		t.Errorf("the cursor has passed chunks: %+v", s)
	}

	fx.chunk("in-a", "u", 2, 3, 9, "six")
	fx.publish("in-a", 1, 2)
	fx.chunk("in-a", "v", 1, 2, 8, "half")
	frames := fx.cloud.frames(t, "out-a", 4)
	if got := texts(frames); got != "0 onetwosix 1 halfhalf" {
		t.Errorf("the cloud has %q", got)
	}

	if m := messagesOf(frames)[1]; m.key != "k" {
		t.Errorf("%+v", m)
	}

	if s := fx.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}
}

// After a crash, messages that were sent between the chunks are not resent, and the chunked message
// arrives whole.
func TestChunksSurviveCrash(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.chunk("in-a", "u", 0, 2, 8, "half")
	fx.publish("in-a", 0, 50)
	fx.expect("out-a", 50)
	fx.awaitBacklog("in-a", 51)
	o := fx.up.opts
	fx.stopWithoutReceipts()
	fx.restart(o)
	fx.publish("in-a", 50, 60)
	fx.chunk("in-a", "u", 1, 2, 8, "half")
	fx.publish("in-a", 60, 61)
	if got := texts(fx.cloud.frames(t, "out-a", 62)); got != count(0, 60)+" halfhalf 60" {
		t.Errorf("the cloud has %q", got)
	}

	if s := fx.awaitDrained("in-a"); s.NameConflicts != 0 {
		t.Errorf("%+v", s)
	}
}

// awaitBacklog waits until a topic has the given backlog.
func (fx *fixture) awaitBacklog(topic string, backlog int64) {
	fx.t.Helper()
	fx.status(topic, func(s TopicStatus) bool { return s.Backlog == backlog })
}

// A forwarder stops reading while it cannot send. The chunks that it has not read yet are not
// missing.
func TestUnreadChunksAreNotMissing(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, nil)
	fx.cloud.set(func() { fx.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	fx.chunk("in-a", "u", 0, 2, 8, "half")
	fx.publish("in-a", 0, 200)
	fx.chunk("in-a", "u", 1, 2, 8, "half")
	o := fx.up.opts
	o.ChunkTimeout = time.Millisecond // shorter than any backoff; the fixture gives all entries the same receive time
	fx.stopWithoutReceipts()
	attempts := 0
	fx.cloud.set(func() {
		fx.cloud.refuse = func(string) (pulsarpb.ServerError, bool) {
			attempts++
			return pulsarpb.ServerError_ServiceNotReady, true
		}
	})
	fx.restart(o)
	fx.status("in-a", inState(api.BackingOff))
	var before int
	fx.cloud.set(func() { before = attempts })
	fx.cloud.until(t, "retries that outlast ChunkTimeout", func() bool { return attempts >= before+3 })
	fx.cloud.set(func() { fx.cloud.refuse = nil })
	if s := fx.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Fatalf("%d chunks were dead-lettered", s.DeadLetters)
	}

	if got := texts(fx.cloud.frames(t, "out-a", 201)); got != count(0, 200)+" halfhalf" {
		t.Errorf("the cloud has %q", got)
	}
}

// An incomplete message is dead-lettered after the timeout and does not block others. A message
// that is too large or lacks its first chunk is dead-lettered at once.
func TestUnsendableChunksAreDeadLettered(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) { o.ChunkTimeout = 300 * time.Millisecond })
	fx.chunk("in-a", "open", 0, 3, 9, "one")
	fx.chunk("in-a", "open", 1, 3, 9, "two")
	fx.chunk("in-a", "large", 0, 2, 1<<30, "much")
	fx.chunk("in-a", "end", 1, 2, 8, "half")
	fx.publish("in-a", 0, 3)
	fx.expect("out-a", 3)
	reasons := map[string]int{}
	for _, m := range fx.deadLetters(4) {
		if !m.IsChunk() {
			t.Errorf("%+v", m)
		}

		reasons[string(m.UUID)]++
	}

	if reasons["open"] != 2 || reasons["large"] != 1 || reasons["end"] != 1 {
		t.Errorf("%v", reasons)
	}

	if s := fx.awaitDrained("in-a"); s.DeadLetters != 4 {
		t.Errorf("%+v", s)
	}

	fx.publish("in-a", 3, 4)
	fx.expect("out-a", 4)
}

// A chunked message is sent with the index of its last chunk, after the messages between its chunks.
func TestChunkedMessageInDoubtIsNotRepeatedAfterACrash(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, patient)
	fx.chunk("in-a", "u", 0, 2, 4, "ab")
	fx.publish("in-a", 0, 3)
	fx.expect("out-a", 3)
	await := fx.cloud.answer(t, answerNothing)
	fx.chunk("in-a", "u", 1, 2, 4, "cd")
	await()
	fx.restartWithoutReceipts(fx.up.opts, nil)
	fx.publish("in-a", 3, 5)
	fx.awaitDrained("in-a")
	if got := texts(fx.cloud.frames(t, "out-a", 6)); got != "0 1 2 abcd 3 4" {
		t.Errorf("the cloud has %q", got)
	}
}
