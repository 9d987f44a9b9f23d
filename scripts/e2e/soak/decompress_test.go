package soak

import (
	"bytes"
	"compress/zlib"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// rawPublisher returns a function that publishes unchecked entries on the topic "commands",
// where a subscription retains them.
func rawPublisher(t *testing.T, cloud *harness.Broker) func(*pulsarpb.MessageMetadata, []byte) {
	p, err := wiretest.Dial(cloud.Addr(), harness.Timeout)
	harness.Must(t, err)
	t.Cleanup(func() { p.Close() })
	exchange := func(cmd proto.Message, entry []byte, want pulsarpb.BaseCommand_Type) {
		harness.Must(t, p.SendEntry(cmd, entry))
		if _, err := p.Expect(want); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}

	id := proto.Uint64(1)
	sequence := uint64(0)
	exchange(&pulsarpb.CommandProducer{
		Topic:                   proto.String("persistent://public/default/commands"),
		ProducerId:              id,
		RequestId:               id,
		InitialSubscriptionName: proto.String("keeper"),
	}, nil, pulsarpb.BaseCommand_PRODUCER_SUCCESS)

	return func(meta *pulsarpb.MessageMetadata, payload []byte) {
		sequence++
		meta.ProducerName = proto.String("app")
		meta.SequenceId = &sequence
		meta.PublishTime = proto.Uint64(1_700_000_000_000)
		entry, err := wire.Build(meta, payload)
		harness.Must(t, err)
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

	return &pulsarpb.MessageMetadata{
		Compression:      pulsarpb.CompressionType_ZLIB.Enum(),
		UncompressedSize: proto.Uint32(uint32(n * len(block))),
	}, out.Bytes()
}

// The built broker stays within allowedMiB on the most expensive cloud entries.
func TestBuiltDownlinkStaysWithinMemoryLimit(t *testing.T) {
	cloud := harness.StartBroker(t, t.TempDir(), harness.Set("limits.memory=256MiB")...)
	publish := rawPublisher(t, cloud)
	zeros := make([]byte, 1<<20)
	noise := make([]byte, 5<<20-1024)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	publish(zlibRepeat(zeros, 256))

	for range 5 {
		publish(zlibRepeat(zeros, 12))
		publish(&pulsarpb.MessageMetadata{}, noise)
		publish(&pulsarpb.MessageMetadata{}, noise)
	}

	single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, []byte("x")) // it fails only above 2 GiB
	meta, batch := zlibRepeat(single, 250_000)
	meta.NumMessagesInBatch = proto.Int32(250_000)
	publish(meta, batch)

	p := harness.StartBroker(t, t.TempDir(), harness.Set("edge.id=pump-7", "uplink.url="+cloud.URL,
		"uplink.downlinks=[{from: commands, start: earliest}]")...)
	peak := p.WatchMemory()
	var r api.Status
	for deadline := time.Now().Add(5 * harness.Timeout); len(r.Downlinks) == 0 || r.Downlinks[0].Received < 250_015; {
		if time.Now().After(deadline) {
			t.Fatalf("status: %+v", r.Downlinks)
		}

		time.Sleep(100 * time.Millisecond)
		r = p.UplinkStatus()
	}

	t.Logf("peak anonymous memory: %.1f MiB", peak())
	if peak() > allowedMiB || r.Downlinks[0].DeadLetters != 1 {
		t.Errorf("peak of %.1f MiB, want at most %v; status: %+v", peak(), allowedMiB, r.Downlinks[0])
	}

	p.Stop()
}

// Compressed entries that expand to the limit do not take the uplink, peek, the dashboard and
// compaction past allowedMiB.
func TestBuiltUplinkStaysWithinMemoryLimit(t *testing.T) {
	const routes, batched, large = 3, 250_000, 6
	cloud := harness.StartBroker(t, t.TempDir(), harness.Set("limits.memory=256MiB")...)
	b := harness.StartBroker(t, t.TempDir(), harness.Set("uplink.url="+cloud.URL,
		"uplink.routes=[{name: a, from: commands, to: a}, {name: b, from: commands, to: b, compression: lz4}, {name: c, from: commands, to: c, compression: zstd}]")...)
	peak := b.WatchMemory()
	publish := rawPublisher(t, b)
	batch := func(key *string, payload []byte, n int) {
		// it fails only above 2 GiB
		single, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{PartitionKey: key}, payload)
		meta, compressed := zlibRepeat(single, n)
		meta.NumMessagesInBatch = proto.Int32(int32(n))
		publish(meta, compressed)
	}
	zeros := make([]byte, 1<<20)
	batch(new("key"), zeros[:160<<10], 100)
	publish(zlibRepeat(zeros, 256))

	for range large {
		publish(zlibRepeat(zeros, limitMiB/4))
	}

	batch(nil, []byte("x"), batched)
	var peeks sync.WaitGroup
	for range 4 {
		peeks.Go(func() {
			for _, path := range []string{"/examinemessage?messagePosition=2", "/wayside/messages"} {
				response, err := http.Get(b.AdminURL + "/admin/v2/persistent/public/default/commands" + path)
				if err != nil || response.StatusCode != http.StatusOK {
					t.Errorf("%s: %v, %v", path, response, err)
				} else {
					_, _ = io.Copy(io.Discard, response.Body)
					response.Body.Close()
				}
			}
		})
	}

	peeks.Wait()
	b.Compact(t, "commands")
	want := 30_000.0 // the short form does not wait for the end of the last batch
	if harness.Full() {
		want = routes * (100 + large + batched)
	}

	for sent := 0.0; sent < want || b.MetricSum("wayside_uplink_dead_letters_total") < routes; {
		before := sent
		harness.Eventually(t, "progress", func() bool {
			time.Sleep(100 * time.Millisecond)
			sent = b.MetricSum("wayside_uplink_sent_total")
			return sent > before || sent >= want
		})
	}

	t.Logf("peak anonymous memory: %.1f MiB", peak())
	if parked := b.MetricSum("wayside_uplink_dead_letters_total"); peak() > allowedMiB || parked != routes {
		t.Errorf("peak of %.1f MiB and %v dead letters, want at most %v and %d", peak(), parked, allowedMiB, routes)
	}

	b.Stop()
}
