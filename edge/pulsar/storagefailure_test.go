package pulsar

import (
	"io/fs"
	"syscall"
	"testing"

	"wayside/wire/pulsarpb"
)

func TestPublishersAreToldWhyTheDeviceFails(t *testing.T) {
	const want = "The broker cannot write to its storage: read-only file system"
	r := serve(t)
	c := r.connect().producing("t")
	r.store.Hold()
	c.publish(1, 0, "first")
	c.publish(1, 1, "second")
	c.sync()
	r.store.Fail(&fs.PathError{Op: "write", Path: "/data/journal", Err: syscall.EROFS})
	r.store.Release()
	if e := c.receive().GetSendError(); e.GetError() != pulsarpb.ServerError_PersistenceError || e.GetMessage() != want || e.GetSequenceId() != 0 {
		t.Fatalf("want SEND_ERROR %q for the first message:\n%s", want, c.story())
	}
	if c.receive().GetCloseProducer() == nil {
		t.Fatalf("want CLOSE_PRODUCER:\n%s", c.story())
	}
	again := r.connect()
	again.say(producerCmd("t", 1, 1))
	if e := again.receive().GetError(); e.GetError() != pulsarpb.ServerError_PersistenceError || e.GetMessage() != want {
		t.Errorf("want ERROR %q for a new producer:\n%s", want, again.story())
	}
	r.store.Fail(nil)
	r.connect().producing("t")
}
