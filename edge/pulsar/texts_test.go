package pulsar

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Producers and consumers are refused with a reason at the memory limit. Closing them frees memory
// immediately, also for other connections.
func TestClientObjectsAreChargedToTheMemoryLimit(t *testing.T) {
	r := serve(t, func(_ *Options, o *broker.Options) { o.Memory = memory.NewLimiter(1 << 20) })
	objects := r.broker.Memory().Objects()
	long := strings.Repeat("v", maxProducerMetadata-1)
	producer := func(id uint64) *pulsarpb.CommandProducer {
		m := producerCmd("t", id, id)
		m.Metadata = []*pulsarpb.KeyValue{{Key: proto.String("k"), Value: &long}}
		return m
	}
	c, d := r.connect(), r.connect()
	for i := range uint64(9) { // 64 KiB each, in 640 KiB
		c.say(producer(i))
		c.hear("PRODUCER_SUCCESS *")
	}
	d.say(producer(1))
	d.hear(`ERROR {request_id:1 error:NotAllowedError message:"Not enough memory for a producer: *`)
	m := subscribeCmd("t", "s", keyShared_, 2, 2)
	m.KeySharedMeta = &pulsarpb.KeySharedMeta{KeySharedMode: pulsarpb.KeySharedMode_STICKY.Enum()}
	for i := range int32(2_000) {
		m.KeySharedMeta.HashRanges = append(m.KeySharedMeta.HashRanges, &pulsarpb.IntRange{Start: proto.Int32(2 * i), End: proto.Int32(2 * i)})
	}
	d.say(m)
	d.hear(`ERROR {request_id:2 error:NotAllowedError message:"Not enough memory for a consumer: *`)
	c.say(closeProducerCmd(0, 0))
	c.hear("SUCCESS *")
	d.say(producer(3))
	d.hear("PRODUCER_SUCCESS *")
	r.stop()
	used, _ := objects.Usage()
	if metadata, _ := r.broker.Memory().Metadata().Usage(); used != metadata {
		t.Errorf("%d bytes are still charged after the stop", used-metadata)
	}
}

func TestCommandWithTooManyElementsClosesTheConnection(t *testing.T) {
	c := serve(t).connect()
	m := producerCmd("t", 1, 1)
	for range maxCommandElements {
		m.Metadata = append(m.Metadata, &pulsarpb.KeyValue{Key: new(string), Value: new(string)})
	}
	c.say(m)
	c.closed()
}

func TestLongLoginsShareTheirMemory(t *testing.T) {
	r := serve(t)
	login, err := wire.AppendCommand(nil, wire.Wrap(&pulsarpb.CommandConnect{ClientVersion: proto.String("x"), AuthData: make([]byte, maxPreAuthFrame-100)}))
	if err != nil {
		t.Fatal(err)
	}
	many := int(r.server.preAuthMemory.limit / (2 * maxPreAuthFrame))
	for i := range many {
		if err := r.dial().SendFrame(login[:len(login)-1]); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the CONNECT is being read", func() bool { return r.server.preAuthMemory.used.Load() >= int64(i+1)*2*(maxPreAuthFrame-200) })
	}
	for range 3 {
		c := r.dial()
		if err := c.SendFrame(login); err == nil {
			c.closed()
		}
	}
	eventually(t, "the excess connections are closed", func() bool { return r.server.Sessions() == many })
	if lines := r.log.with("too many concurrent large CONNECT commands"); len(lines) != 1 {
		t.Errorf("want one line, got %q", lines)
	}
	r.connect() // a small CONNECT is still accepted
	for s := range r.all() {
		s.fail(edge.ErrClosing)
	}
	eventually(t, "their memory is free", func() bool { return r.server.preAuthMemory.used.Load() == 0 })
}

// sessions returns a copy of the server's sessions.
func (r *rig) all() map[*session]struct{} {
	r.server.mu.Lock()
	defer r.server.mu.Unlock()
	all := map[*session]struct{}{}
	for s := range r.server.sessions {
		all[s] = struct{}{}
	}
	return all
}
