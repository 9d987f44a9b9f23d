package remote

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// The tests in this file check assumptions about the official client. docs/internals/architecture.md lists them all.

const reportedSequenceID = 41

// serveProducer answers the requests that open and close a producer, until the connection ends. It closes the
// connection at the first send that any connection carries, and confirms the later ones. It sends the extra frames
// before it confirms a producer.
func serveProducer(peer *wiretest.Peer, url string, first *atomic.Pointer[wiretest.Received], extra [][]byte) {
	defer peer.Close()

	if _, err := peer.Accept(); err != nil {
		return
	}

	for {
		got, err := peer.Next()
		if err != nil {
			return
		}

		switch got.GetType() {
		case pulsarpb.BaseCommand_PARTITIONED_METADATA:
			peer.Send(&pulsarpb.CommandPartitionedTopicMetadataResponse{RequestId: got.PartitionMetadata.RequestId})
		case pulsarpb.BaseCommand_LOOKUP:
			peer.Send(&pulsarpb.CommandLookupTopicResponse{
				RequestId:        got.LookupTopic.RequestId,
				Response:         pulsarpb.CommandLookupTopicResponse_Connect.Enum(),
				BrokerServiceUrl: &url,
			})
		case pulsarpb.BaseCommand_PRODUCER:
			for _, frame := range extra {
				peer.SendFrame(frame)
			}

			peer.Send(&pulsarpb.CommandProducerSuccess{
				RequestId:      got.Producer.RequestId,
				ProducerName:   got.Producer.ProducerName,
				LastSequenceId: new(int64(reportedSequenceID)),
			})
		case pulsarpb.BaseCommand_SEND:
			if first.CompareAndSwap(nil, got) {
				return
			}

			peer.Send(&pulsarpb.CommandSendReceipt{
				ProducerId: got.Send.ProducerId,
				SequenceId: got.Send.SequenceId,
				MessageId:  &pulsarpb.MessageIdData{LedgerId: new(uint64(1)), EntryId: new(uint64(0))},
			})
		case pulsarpb.BaseCommand_CLOSE_PRODUCER:
			peer.Send(&pulsarpb.CommandSuccess{RequestId: got.CloseProducer.RequestId})
		}
	}
}

// openTestProducer opens a producer of the official client on a broker that runs serveProducer. The second result
// receives the first send.
func openTestProducer(t *testing.T, extra ...[]byte) (*Producer, *atomic.Pointer[wiretest.Received]) {
	t.Helper()

	broker, err := wiretest.Listen(time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	config := testConfig("pulsar://" + broker.Addr())
	config.OperationTimeout = time.Minute
	config.ReceiptTimeout = time.Minute

	first := new(atomic.Pointer[wiretest.Received])

	var running sync.WaitGroup
	running.Go(func() {
		for peer, err := broker.Accept(); err == nil; peer, err = broker.Accept() {
			running.Go(func() { serveProducer(peer, config.URL, first, extra) })
		}
	})

	pool := NewPool(config, &running)
	t.Cleanup(func() {
		pool.Disconnect()
		broker.Close()
		running.Wait()
	})

	pr, err := pool.OpenProducer(t.Context(), ProducerOptions{Topic: "persistent://public/default/t", Name: "p"})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { pr.Close() })

	return pr, first
}

// Opening a producer fails if a field is missing that the uplink needs.
func TestClientHasThePrivateFields(t *testing.T) {
	pr, _ := openTestProducer(t)

	if pr.LastSequenceID != reportedSequenceID {
		t.Errorf("last sequence ID %d, want %d", pr.LastSequenceID, reportedSequenceID)
	}

	// These two only save memory, so a producer opens without them.
	if privateField[func()](pr.inner, "stopDiscovery") == nil {
		t.Error("the goroutine that discovers partitions cannot be stopped")
	}

	partition := privateField[atomic.Value](pr.inner, "producers").Load().([]pulsar.Producer)[0]
	if buffer := privateField[[]byte](partition, "batchBuilder", "buffer", "data"); buffer == nil || *buffer != nil {
		t.Error("the batch buffer is not freed")
	}
}

func TestClientSurvivesCommandsWithoutABody(t *testing.T) {
	var frames [][]byte

	// The other types make the client close its connection, with or without a body.
	for _, kind := range []pulsarpb.BaseCommand_Type{
		pulsarpb.BaseCommand_SEND_RECEIPT, pulsarpb.BaseCommand_MESSAGE, pulsarpb.BaseCommand_ACK_RESPONSE,
		pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE, pulsarpb.BaseCommand_LOOKUP_RESPONSE,
		pulsarpb.BaseCommand_SUCCESS, pulsarpb.BaseCommand_PRODUCER_SUCCESS, pulsarpb.BaseCommand_ERROR,
		pulsarpb.BaseCommand_CLOSE_PRODUCER, pulsarpb.BaseCommand_CLOSE_CONSUMER, pulsarpb.BaseCommand_TOPIC_MIGRATED,
	} {
		frames = append(frames, []byte{0, 0, 0, 6, 0, 0, 0, 2, 1 << 3, byte(kind)}) // two sizes, and field 1
	}

	pr, _ := openTestProducer(t, frames...)

	if pr.LastSequenceID != reportedSequenceID {
		t.Errorf("last sequence ID %d, want %d", pr.LastSequenceID, reportedSequenceID)
	}
}

func TestClientWritesTheFrameOfTheHook(t *testing.T) {
	pr, first := openTestProducer(t)
	header := &pulsarpb.MessageMetadata{
		SequenceId:         new(uint64(50)),
		HighestSequenceId:  new(uint64(52)),
		NumMessagesInBatch: new(int32(3)),
		OrderingKey:        []byte("the header"),
	}

	_, err := pr.Send(t.Context(), &Frame{Header: header, Payload: []byte("the payload")})

	got := first.Load()
	if got == nil {
		t.Fatalf("nothing was sent: %v", err)
	}

	if s := got.Send; s.GetSequenceId() != 50 || s.GetHighestSequenceId() != 52 || s.GetNumMessages() != 3 {
		t.Errorf("the command is %v, want 3 messages from 50 to 52", s)
	}

	if !bytes.Contains(got.Entry, []byte("the header")) || !bytes.HasSuffix(got.Entry, []byte("the payload")) {
		t.Errorf("the entry %q lacks the header or the payload", got.Entry)
	}
}

func TestClientDoesNotResendAfterADisconnect(t *testing.T) {
	pr, _ := openTestProducer(t)
	header := &pulsarpb.MessageMetadata{SequenceId: new(uint64(reportedSequenceID + 1))}

	_, err := pr.Send(t.Context(), &Frame{Header: header, Payload: []byte("21.5")})
	if !errors.Is(err, ErrDisconnected) {
		t.Errorf("the send has returned %v, want %v", err, ErrDisconnected)
	}
}

// TestPoolTakesHintsFromClientLog and TestClassify supply such texts themselves, so they do not notice a new wording.
func TestClientSourceHasTheTextsThatAreParsed(t *testing.T) {
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/apache/pulsar-client-go/pulsar").Output()
	if err != nil {
		t.Fatalf("find the source of the client: %v", err)
	}

	for file, texts := range map[string][]string{
		"internal/connection.go": {
			`WithError(err).Warn("Failed to connect to broker`,
			`WithError(err).Warn("Failed to configure TLS`,
			`WithError(err).Warn("Failed to perform initial handshake`,
			`WithError(err).Warn("Failed to load auth credentials`,
			`Warnf("Failed to establish connection with broker: '%s'"`,
			`Warn("Detected stale connection`,
			`Info("TCP connection established")`,
			`Debugf("` + receivedCommand + `"`,
			`"remote_addr": opts.physicalAddr`,
			`"local_addr": c.cnx.LocalAddr()`,
			`Sprintf("server error: %s: %s"`,
		},
		"internal/lookup_service.go":  {`Debugf("` + receivedPartitions + `"`, `"no partitioned metadata for topic`},
		"internal/connection_pool.go": {`Debugf("` + closedUnused + `"`},
		"internal/commands.go":        {`exceeds MaxMessageSize"`},
		"internal/rpc_client.go":      {`"request timed out"`},
	} {
		source, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), file))
		if err != nil {
			t.Fatal(err)
		}

		for _, text := range texts {
			if !strings.Contains(string(source), text) {
				t.Errorf("the client's %s no longer contains %s", file, text)
			}
		}
	}
}
