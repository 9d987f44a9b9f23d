package uplink

import (
	"crypto/rand"
	"testing"

	"wayside/uplink/api"
	"wayside/wire/pulsarpb"
)

// A precompressed message keeps its payload and key when it is dead-lettered and retried.
func TestLargeCompressedDeadLetterIsRetriedIntact(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.largest = 1 << 20 })
	payload := make([]byte, 2*precompressAbove)
	_, _ = rand.Read(payload) // it never fails
	r.sendZstd("in-a", &pulsarpb.MessageMetadata{PartitionKey: new("k")}, payload)
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 && s.Backlog == 0 })

	r.cloud.set(func() { r.cloud.largest = 5 << 20 })
	o := r.up.opts
	o.ReceiptTimeout = DefaultOptions().ReceiptTimeout
	r.restart(o) // the client learns the limit when it connects
	if _, _, err := r.up.RetryDeadLetter(r.context(), "", idsOf(r.list(api.DeadLetterQuery{}))[0]); err != nil {
		t.Fatal(err)
	}
	frames := r.cloud.frames(t, "out-a", 1)
	if got := messagesOf(frames)[0]; got.payload != string(payload) || got.key != "k" || frames[0].meta.EncryptionKeys != nil || frames[0].meta.EncryptionParam != nil {
		t.Errorf("the cloud has %d bytes with the header %v", len(got.payload), frames[0].meta)
	}
}
