package main

import (
	"bytes"
	"compress/zlib"
	"encoding/json"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// rawPublisher returns a function that publishes unchecked entries on the topic "commands",
// where a subscription retains them.
func rawPublisher(t *testing.T, cloud *testBroker) func(*pulsarpb.MessageMetadata, []byte) {
	p, err := wiretest.Dial(strings.TrimPrefix(cloud.url, "pulsar://"), cmdtest.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	exchange := func(cmd proto.Message, entry []byte, want pulsarpb.BaseCommand_Type) {
		if err := p.SendEntry(cmd, entry); err != nil {
			t.Fatal(err)
		}
		if _, err := p.Expect(want); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}
	id, sequence := proto.Uint64(1), uint64(0)
	exchange(&pulsarpb.CommandProducer{
		Topic: proto.String("persistent://public/default/commands"), ProducerId: id, RequestId: id, InitialSubscriptionName: proto.String("keeper"),
	}, nil, pulsarpb.BaseCommand_PRODUCER_SUCCESS)
	return func(meta *pulsarpb.MessageMetadata, payload []byte) {
		sequence++
		meta.ProducerName, meta.SequenceId, meta.PublishTime = proto.String("app"), &sequence, proto.Uint64(1_700_000_000_000)
		entry, err := wire.Build(meta, payload)
		if err != nil {
			t.Fatal(err)
		}
		exchange(&pulsarpb.CommandSend{ProducerId: id, SequenceId: &sequence}, entry, pulsarpb.BaseCommand_SEND_RECEIPT)
	}
}

// zlibRepeat compresses n copies of block and returns the metadata that describes the result.
func zlibRepeat(block []byte, n int) (*pulsarpb.MessageMetadata, []byte) {
	var out bytes.Buffer
	w := zlib.NewWriter(&out)
	for range n {
		_, _ = w.Write(block) // a bytes.Buffer does not fail
	}
	_ = w.Close()
	return &pulsarpb.MessageMetadata{Compression: pulsarpb.CompressionType_ZLIB.Enum(), UncompressedSize: proto.Uint32(uint32(n * len(block)))}, out.Bytes()
}

func downlinkFrom(cloud *testBroker) []string {
	return sets("edge.id=pump-7", "uplink.url="+cloud.url, "uplink.downlinks=[{from: commands, start: earliest}]")
}

// An entry that crashes the official client is dead-lettered and reported, and both the target
// topic and the dead-letter topic can be consumed.
func TestMalformedCloudEntryIsDeadLetteredAndReported(t *testing.T) {
	cloud := serve(t, t.TempDir())
	publish := rawPublisher(t, cloud)
	publish(&pulsarpb.MessageMetadata{NumMessagesInBatch: proto.Int32(1)}, []byte("\x7f\xff\xff\xffxxxx"))
	publish(&pulsarpb.MessageMetadata{}, nil)
	publish(&pulsarpb.MessageMetadata{}, []byte("next"))
	b := serve(t, t.TempDir(), downlinkFrom(cloud)...)
	command(t, "", "consume", "commands", "--url", b.url, "--from", "earliest", "-n", "2").want(t, exit.OK, "\nnext\n", "")
	b.wantHealth("downlink_dead_letters")
	command(t, "", "consume", "wayside.dlq", "--url", b.url, "--from", "earliest", "-n", "1", "--json").want(t, exit.OK, "invalid entry", "")
	command(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "1 message dead-lettered (latest: invalid entry", anything)
	b.logged("downlink dead-lettered a cloud entry")
	b.end()
}

// The built broker stays within limits.memory plus 25% on the most expensive cloud entries.
func TestBuiltDownlinkStaysWithinMemoryLimit(t *testing.T) {
	provided(t, "WAYSIDE_BINARY")
	cloud := serve(t, t.TempDir(), sets("limits.memory=256MiB")...)
	publish := rawPublisher(t, cloud)
	zeros, noise := make([]byte, 1<<20), make([]byte, 5<<20-1024)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	publish(zlibRepeat(zeros, 256))
	for range 5 {
		publish(zlibRepeat(zeros, 6))
		publish(&pulsarpb.MessageMetadata{}, noise)
		publish(&pulsarpb.MessageMetadata{}, noise)
	}
	single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, []byte("x")) // it fails only above 2 GiB
	meta, batch := zlibRepeat(single, 250_000)
	meta.NumMessagesInBatch = proto.Int32(250_000)
	publish(meta, batch)

	p, peak := launch(t, t.TempDir(), downlinkFrom(cloud)...), 0.0
	var r api.Status
	for deadline := time.Now().Add(5 * cmdtest.Timeout); len(r.Downlinks) == 0 || r.Downlinks[0].Received < 250_015; {
		if time.Now().After(deadline) {
			t.Fatalf("status: %+v", r.Downlinks)
		}
		for range 50 {
			peak = max(peak, p.memory())
			time.Sleep(2 * time.Millisecond)
		}
		var status struct{ Sections struct{ Uplink api.Status } }
		if err := json.Unmarshal([]byte(command(t, "", "status", "--json", "--admin", p.admin).stdout), &status); err != nil {
			t.Fatal(err)
		}
		r = status.Sections.Uplink
	}
	t.Logf("peak anonymous memory: %.1f MiB", peak)
	if peak > 40 || r.Downlinks[0].Parked != 1 {
		t.Errorf("peak of %.1f MiB, want at most 40; status: %+v", peak, r.Downlinks[0])
	}
	p.end()
}
