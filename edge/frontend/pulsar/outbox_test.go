package pulsar

import (
	"bytes"
	"testing"

	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// A request can end after its session, while the writer is still writing an earlier response.
func TestLateReplyLeavesTheLastWriteIntact(t *testing.T) {
	f := serve(t)
	f.connect()
	s := f.onlySession()
	out := newOutbox(s.srv, nil, newReplySlots(2, &s.srv.connections), s.holder.NewTransfer(memory.PoolRead))
	out.writer = func() {}

	out.reply(&pulsarpb.CommandSuccess{RequestId: num(1)})
	writing := out.control.take().buf
	want := bytes.Clone(writing)

	out.close()
	out.sendPing()
	out.reply(&pulsarpb.CommandSuccess{RequestId: num(2)})

	if !bytes.Equal(writing, want) {
		t.Errorf("the frame has changed from %x to %x", want, writing)
	}
}
