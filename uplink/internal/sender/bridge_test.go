package sender

import (
	"bytes"
	"errors"
	"io"
	"math"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/uplink/cloud"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

func encode(t testing.TB, cmd proto.Message, entry ...byte) []byte {
	t.Helper()
	frame, err := wire.AppendPayloadCommand(nil, wire.Wrap(cmd), entry)
	if err != nil {
		t.Fatal(err)
	}

	return frame
}

// invalidStreams returns what a cloud must not send, by name.
func invalidStreams(t testing.TB) map[string][]byte {
	id := new(uint64(99))
	receipt := encode(t, &pulsarpb.CommandSendReceipt{ProducerId: id, SequenceId: id})
	message := &pulsarpb.CommandMessage{ConsumerId: id, MessageId: &pulsarpb.MessageIdData{LedgerId: id, EntryId: id}}

	streams := map[string][]byte{
		"a frame of 4 GiB":         {0xff, 0xff, 0xff, 0xf0, 0, 0, 0, 2, 8, 7, 0},
		"a frame of 1 GiB":         append([]byte{0x40}, receipt[1:]...),
		"a command of 1 GiB":       {0x40, 0, 0, 4, 0x40, 0, 0, 0, 8, 7, 0},
		"a command past its frame": {0, 0, 0, 6, 0x7f, 0, 0, 0, 8, 7, 0},
		"an empty frame":           make([]byte, 11),
		"a message":                encode(t, message, 1, 2, 3),
		"endless receipts":         bytes.Repeat(receipt, 50_000),
	}
	for _, kind := range []pulsarpb.BaseCommand_Type{
		pulsarpb.BaseCommand_SEND_RECEIPT, pulsarpb.BaseCommand_MESSAGE, pulsarpb.BaseCommand_ACK_RESPONSE,
		pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE, pulsarpb.BaseCommand_LOOKUP_RESPONSE,
		pulsarpb.BaseCommand_SUCCESS, pulsarpb.BaseCommand_PRODUCER_SUCCESS, pulsarpb.BaseCommand_ERROR,
		pulsarpb.BaseCommand_CLOSE_PRODUCER, pulsarpb.BaseCommand_CLOSE_CONSUMER, pulsarpb.BaseCommand_TOPIC_MIGRATED,
	} {
		streams[kind.String()+" without a body"] = []byte{0, 0, 0, 6, 0, 0, 0, 2, 1 << 3, byte(kind), 0}
	}

	return streams
}

func TestInvalidFrameEndsOnlyItsConnection(t *testing.T) {
	for name, stream := range invalidStreams(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newCloudFixture(t, first(pulsarpb.BaseCommand_SEND, func(peer *wiretest.Peer, _ *wiretest.Received) {
				_, _ = peer.Conn().Write(stream) // the uplink may close the connection first
			}))
			pr := fx.mustOpen()

			_, err := pr.Send(t.Context(), testFrame())
			if hint := fx.pool.HintSince(pr.OpenedAt); !errors.Is(err, ErrDisconnected) ||
				!strings.HasPrefix(hint, "the cloud has violated the Pulsar protocol") {
				t.Errorf("the send has returned %v with the hint %q", err, hint)
			}

			if _, err := fx.mustOpen().Send(t.Context(), testFrame()); err != nil {
				t.Errorf("on the next connection: %v", err)
			}
		})
	}
}

// Each of these answers makes the official client panic, hang or run out of memory.
func TestAnswersThatTheClientCannotTake(t *testing.T) {
	schema := NewSchema("s", 2, []byte("{}"), nil)

	for name, c := range map[string]struct {
		request pulsarpb.BaseCommand_Type
		answer  func(*wiretest.Received) proto.Message
		fails   bool // otherwise the answer is harmless, or the client repeats the request
	}{
		"SUCCESS for a lookup": {pulsarpb.BaseCommand_LOOKUP, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandSuccess{RequestId: q.LookupTopic.RequestId}
		}, false},
		"a lookup without a result": {pulsarpb.BaseCommand_LOOKUP, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandLookupTopicResponse{RequestId: q.LookupTopic.RequestId}
		}, false},
		"4 billion partitions": {pulsarpb.BaseCommand_PARTITIONED_METADATA, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandPartitionedTopicMetadataResponse{
				RequestId: q.PartitionMetadata.RequestId, Partitions: new(uint32(math.MaxUint32)),
			}
		}, false},
		"a billion partitions": {pulsarpb.BaseCommand_PARTITIONED_METADATA, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandPartitionedTopicMetadataResponse{
				RequestId: q.PartitionMetadata.RequestId, Partitions: new(uint32(1e9)),
			}
		}, true},
		"SUCCESS for a producer": {pulsarpb.BaseCommand_PRODUCER, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandSuccess{RequestId: q.Producer.RequestId}
		}, true},
		"a version without a schema": {pulsarpb.BaseCommand_PRODUCER, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandProducerSuccess{
				RequestId: q.Producer.RequestId, ProducerName: new("p"), SchemaVersion: []byte{1},
			}
		}, false},
		"SUCCESS for a schema": {pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandSuccess{RequestId: q.GetOrCreateSchema.RequestId}
		}, true},
		"a code without a text": {pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA, func(q *wiretest.Received) proto.Message {
			return &pulsarpb.CommandGetOrCreateSchemaResponse{
				RequestId: q.GetOrCreateSchema.RequestId, ErrorCode: pulsarpb.ServerError_UnknownError.Enum(),
			}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newCloudFixture(t, first(c.request, func(peer *wiretest.Peer, got *wiretest.Received) {
				peer.Send(c.answer(got))
			}))
			attempt := func() error {
				pr, err := fx.open(nil)
				if err == nil {
					frame := testFrame()
					frame.Schema = schema
					_, err = pr.Send(t.Context(), frame)
				}

				return err
			}

			if err := attempt(); (err != nil) != c.fails {
				t.Errorf("the first attempt has returned %v", err)
			}

			if err := attempt(); err != nil {
				t.Errorf("the second attempt has returned %v", err)
			}
		})
	}
}

func TestPartitionedTopicGetsNoProducers(t *testing.T) {
	fx := newCloudFixture(t, func(peer *wiretest.Peer, got *wiretest.Received) bool {
		q := got.GetPartitionMetadata()

		return q != nil && peer.Send(&pulsarpb.CommandPartitionedTopicMetadataResponse{
			RequestId: q.RequestId, Partitions: new(uint32(3)),
		}) == nil
	})

	if n, err := fx.pool.PartitionCount(t.Context(), testTopic); n != 3 || err != nil {
		t.Errorf("got %d partitions and %v, want 3", n, err)
	}

	if _, err := fx.open(nil); !errors.Is(err, ErrPartitioned) || len(fx.all(pulsarpb.BaseCommand_PRODUCER)) > 0 {
		t.Errorf("got %v and %d producers", err, len(fx.all(pulsarpb.BaseCommand_PRODUCER)))
	}
}

func TestFrameAboveTheCloudsLimitIsNotSent(t *testing.T) {
	fx := newCloudFixture(t, nil)
	frame := testFrame()
	frame.Payload = make([]byte, testMessageSize)
	pr := fx.mustOpen()

	_, err := pr.Send(t.Context(), frame)
	if cloud.ErrorOf(err).Cause != cloud.TooLarge || pr.Context().Err() != nil {
		t.Errorf("the send has returned %v, and the producer has ended with %v", err, pr.Context().Err())
	}

	// The cloud allows for the header of a chunk.
	chunk := testFrame()
	chunk.Header.TotalChunkMsgSize = new(int32(2 * testMessageSize))
	chunk.Payload = make([]byte, testMessageSize)
	if _, err := fx.mustOpen().Send(t.Context(), chunk); err != nil || len(fx.all(pulsarpb.BaseCommand_SEND)) != 1 {
		t.Errorf("the chunk has returned %v after %d sends, want 1", err, len(fx.all(pulsarpb.BaseCommand_SEND)))
	}
}

func TestRefusalOfASchemaReachesOnlyItsSend(t *testing.T) {
	var held *wiretest.Received
	fx := newCloudFixture(t, func(peer *wiretest.Peer, got *wiretest.Received) bool {
		if got.GetType() != pulsarpb.BaseCommand_GET_OR_CREATE_SCHEMA {
			return false
		}

		if held == nil { // both sends wait at once
			held = got
			return true
		}

		for _, q := range []*pulsarpb.CommandGetOrCreateSchema{held.GetOrCreateSchema, got.GetOrCreateSchema} {
			peer.Send(&pulsarpb.CommandGetOrCreateSchemaResponse{
				RequestId: q.RequestId, ErrorCode: pulsarpb.ServerError_UnknownError.Enum(),
				ErrorMessage: new(string(q.Schema.SchemaData)),
			})
		}

		return true
	})

	done := make(chan bool)
	verdicts := map[string]cloud.SchemaVerdict{
		"IncompatibleSchema": cloud.SchemaRejected, "no bookies": cloud.SchemaNotAtFault,
	}
	for text, want := range verdicts {
		pr := fx.mustOpen()
		frame := testFrame()
		frame.Schema = NewSchema("s", 2, []byte(text), nil)

		go func() {
			_, err := pr.Send(t.Context(), frame)
			if e := cloud.ErrorOf(err); e.Stage != cloud.StageSchema || e.Schema != want || e.Message != text {
				t.Errorf("%s: got %+v", text, e)
			}

			done <- true
		}()
	}

	for range verdicts {
		<-done
	}
}

func TestPayloadIsNotCopied(t *testing.T) {
	const size = 8 << 20
	fx := newCloudFixture(t, func(peer *wiretest.Peer, got *wiretest.Received) bool {
		if got.GetType() != pulsarpb.BaseCommand_PRODUCER {
			return false
		}

		// From here on, the cloud allocates nothing for what it reads.
		peer.Send(&pulsarpb.CommandProducerSuccess{RequestId: got.Producer.RequestId, ProducerName: new("p")})
		_, _ = io.CopyN(io.Discard, peer.Conn(), size)
		peer.Close()

		return true
	})
	pr := fx.mustOpen()
	frame := testFrame()
	frame.Header.TotalChunkMsgSize = new(int32(size))
	frame.Payload = make([]byte, size)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := pr.Send(t.Context(), frame)
	runtime.ReadMemStats(&after)

	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/8 || !errors.Is(err, ErrDisconnected) {
		t.Errorf("the send has allocated %d bytes, and returned %v", allocated, err)
	}
}

func TestUnusedConnectionIsClosed(t *testing.T) {
	t.Parallel()
	owner := newCloudFixture(t, nil)
	fx := newCloudFixture(t, func(peer *wiretest.Peer, got *wiretest.Received) bool {
		return got.GetType() == pulsarpb.BaseCommand_LOOKUP && peer.Send(lookupResponse(got, owner.url)) == nil
	})
	fx.pool.unusedTimeout = 500 * time.Millisecond
	awaitNoConnection := func(of *cloudFixture) {
		t.Helper()
		deadline := time.After(30 * time.Second)
		for open := 1; open > 0; of.locked(func() { open = len(of.peers) }) {
			select {
			case <-time.After(10 * time.Millisecond):
			case <-deadline:
				t.Fatal("the connection is still open")
			}
		}
	}

	pr, err := fx.pool.OpenProducer(t.Context(), ProducerOptions{Topic: testTopic, Name: "p"})
	if err != nil {
		t.Fatal(err)
	}

	awaitNoConnection(fx)

	if _, err := pr.Send(t.Context(), testFrame()); err != nil {
		t.Errorf("the producer has lost its connection: %v", err)
	}

	pr.Close()
	awaitNoConnection(owner)
}

// A frame that the kernel delivers after its connection was closed could follow newer messages of another run.
func TestClosedConnectionDoesNotFinishASend(t *testing.T) {
	const size = 256 << 10 // the gateway's socket takes it, and the cloud's does not
	closed := make(chan struct{})
	delivered := make(chan int64)

	var fx *cloudFixture
	fx = newCloudFixture(t, first(pulsarpb.BaseCommand_PRODUCER, func(peer *wiretest.Peer, got *wiretest.Received) {
		_ = peer.Conn().(*net.TCPConn).SetReadBuffer(size / 8)
		_ = peer.Send(fx.confirm(got))
		<-closed
		n, _ := io.Copy(io.Discard, peer.Conn())
		delivered <- n
	}))

	pr, err := fx.pool.OpenProducer(t.Context(), ProducerOptions{Topic: testTopic, Name: "p"})
	if err != nil {
		t.Fatal(err)
	}
	defer pr.Close()

	_ = pr.socket.SetWriteBuffer(size)
	before, _ := readSocketState(pr.socket)
	frame := testFrame()
	frame.Payload = make([]byte, size)
	go func() { _, _ = pr.Send(t.Context(), frame) }()

	isWritten := func() bool {
		state, _ := readSocketState(pr.socket)
		return state.acked-before.acked+int64(state.queued) >= size
	}
	for began := time.Now(); !isWritten(); time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Error("the socket has not taken the frame")
			break
		}
	}

	_ = pr.socket.Close() // as the end of the process does
	close(closed)
	if n := <-delivered; n >= size {
		t.Errorf("the cloud has received all %d bytes of the frame", n)
	}
}

func TestConnectionEndsInOrderAfterItsReceipts(t *testing.T) {
	ended := make(chan error)

	var fx *cloudFixture
	fx = newCloudFixture(t, first(pulsarpb.BaseCommand_SEND, func(peer *wiretest.Peer, got *wiretest.Received) {
		_ = peer.Send(fx.confirm(got))
		_, err := io.Copy(io.Discard, peer.Conn())
		ended <- err
	}))

	pr := fx.mustOpen()
	if _, err := pr.Send(t.Context(), testFrame()); err != nil {
		t.Fatal(err)
	}

	_ = pr.socket.Close()
	if err := <-ended; err != nil {
		t.Errorf("the cloud has seen: %v", err)
	}
}
