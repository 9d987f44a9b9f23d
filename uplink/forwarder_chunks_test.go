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
func (r *fixture) chunk(topic, uuid string, id, of int32, total int, payload string) {
	r.t.Helper()
	r.put(topic, &pulsarpb.MessageMetadata{
		Uuid: &uuid, NumChunksFromMsg: &of, ChunkId: &id, TotalChunkMsgSize: proto.Int32(int32(total)), PartitionKey: proto.String("k"),
	}, edge.EntryMetadata{Chunk: edge.Chunk{UUID: uuid, ID: id, Total: of}}, []byte(payload))
}

// Chunked messages are forwarded whole, in the order of their last chunks. Interleaved messages are
// sent first.
func TestChunksAreReassembled(t *testing.T) {
	r := newFixture(t, nil)
	r.chunk("in-a", "u", 0, 3, 9, "one")
	r.publish("in-a", 0, 1)
	r.chunk("in-a", "v", 0, 2, 8, "half")
	r.chunk("in-a", "u", 1, 3, 9, "two")
	r.chunk("in-a", "u", 1, 3, 9, "two") // a client resends unconfirmed chunks
	r.expect("out-a", 1)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Sent == 1 }); s.Backlog != 5 {
		t.Errorf("the cursor has passed chunks: %+v", s)
	}
	r.chunk("in-a", "u", 2, 3, 9, "six")
	r.publish("in-a", 1, 2)
	r.chunk("in-a", "v", 1, 2, 8, "half")
	frames := r.cloud.frames(t, "out-a", 4)
	if got := texts(frames); got != "0 onetwosix 1 halfhalf" {
		t.Errorf("the cloud has %q", got)
	}
	if m := frames[1].messages[0]; m.key != "k" {
		t.Errorf("%+v", m)
	}
	if s := r.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Errorf("%+v", s)
	}
}

// After a crash, messages that were sent between the chunks are not resent, and the chunked message
// arrives whole.
func TestChunksSurviveCrash(t *testing.T) {
	r := newFixture(t, nil)
	r.chunk("in-a", "u", 0, 2, 8, "half")
	r.publish("in-a", 0, 50)
	r.expect("out-a", 50)
	r.awaitBacklog("in-a", 51)
	o := r.up.opts
	r.crash()
	r.restart(o)
	r.publish("in-a", 50, 60)
	r.chunk("in-a", "u", 1, 2, 8, "half")
	r.publish("in-a", 60, 61)
	if got := texts(r.cloud.frames(t, "out-a", 62)); got != count(0, 60)+" halfhalf 60" {
		t.Errorf("the cloud has %q", got)
	}
	if s := r.awaitDrained("in-a"); s.Conflicts != 0 {
		t.Errorf("%+v", s)
	}
}

// awaitBacklog waits until a topic has the given backlog.
func (r *fixture) awaitBacklog(topic string, backlog int64) {
	r.t.Helper()
	r.status(topic, func(s TopicStatus) bool { return s.Backlog == backlog })
}

// A forwarder stops reading while it cannot send. The chunks that it has not read yet are not
// missing.
func TestUnreadChunksAreNotMissing(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.refuse = deny(pulsarpb.ServerError_ServiceNotReady) })
	r.chunk("in-a", "u", 0, 2, 8, "half")
	r.publish("in-a", 0, 200)
	r.chunk("in-a", "u", 1, 2, 8, "half")
	o := r.up.opts
	o.ChunkTimeout = time.Millisecond // shorter than any backoff; the fixture gives all entries the same receive time
	r.crash()
	attempts := 0
	r.cloud.set(func() {
		r.cloud.refuse = func(string) (pulsarpb.ServerError, bool) {
			attempts++
			return pulsarpb.ServerError_ServiceNotReady, true
		}
	})
	r.restart(o)
	r.status("in-a", inState(api.BackingOff))
	var before int
	r.cloud.set(func() { before = attempts })
	r.cloud.until(t, "retries that outlast ChunkTimeout", func() bool { return attempts >= before+3 })
	r.cloud.set(func() { r.cloud.refuse = nil })
	if s := r.awaitDrained("in-a"); s.DeadLetters != 0 {
		t.Fatalf("%d chunks were dead-lettered", s.DeadLetters)
	}
	if got := texts(r.cloud.frames(t, "out-a", 201)); got != count(0, 200)+" halfhalf" {
		t.Errorf("the cloud has %q", got)
	}
}

// An incomplete message is dead-lettered after the timeout and does not block others. A message
// that is too large or lacks its first chunk is dead-lettered at once.
func TestUnsendableChunksAreDeadLettered(t *testing.T) {
	r := newFixture(t, func(o *Options) { o.ChunkTimeout = 300 * time.Millisecond })
	r.chunk("in-a", "open", 0, 3, 9, "one")
	r.chunk("in-a", "open", 1, 3, 9, "two")
	r.chunk("in-a", "large", 0, 2, 1<<30, "much")
	r.chunk("in-a", "end", 1, 2, 8, "half")
	r.publish("in-a", 0, 3)
	r.expect("out-a", 3)
	reasons := map[string]int{}
	for _, m := range r.deadLetters(4) {
		if !m.IsChunk() {
			t.Errorf("%+v", m)
		}
		reasons[string(m.UUID)]++
	}
	if reasons["open"] != 2 || reasons["large"] != 1 || reasons["end"] != 1 {
		t.Errorf("%v", reasons)
	}
	if s := r.awaitDrained("in-a"); s.DeadLetters != 4 {
		t.Errorf("%+v", s)
	}
	r.publish("in-a", 3, 4)
	r.expect("out-a", 4)
}
