package uplink

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// slowLink simulates a link with limited bandwidth and a fixed latency, shared by all its
// connections. Like a modem, it has an unbounded queue.
type slowLink struct {
	name  string
	rate  int           // bytes per second in each direction, 0 for unlimited
	delay time.Duration // one way

	mu       sync.Mutex
	free     [2]time.Time // when each direction's queue is empty
	sends    []sendTiming // receipts are assumed to arrive in this order
	answered int          // number of sends with a receipt
}

// sendTiming records the times of a SEND and its receipt.
type sendTiming struct {
	bytes                  int
	taken, sent, confirmed time.Time
}

// transferTime returns how long n bytes occupy the link.
func (l *slowLink) transferTime(n int) time.Duration {
	if l.rate == 0 {
		return 0
	}

	return time.Duration(n) * time.Second / time.Duration(l.rate)
}

// enqueue queues a frame and returns its arrival time.
func (l *slowLink) enqueue(frame []byte, d wiretest.Direction) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	l.free[d] = flow.Later(l.free[d], now).Add(l.transferTime(len(frame)))
	due := l.free[d].Add(l.delay)
	switch f, _ := wire.SplitFrame(frame); f.Type {
	case pulsarpb.BaseCommand_SEND:
		l.sends = append(l.sends, sendTiming{bytes: len(frame), taken: now, sent: l.free[d]})
	case pulsarpb.BaseCommand_SEND_RECEIPT:
		l.sends[l.answered].confirmed = due
		l.answered++
	}

	return due
}

// stats returns the link utilization, the sorted receipt latencies, and the highest latency due to
// the link alone. It covers the sends since the last call, without the first and last tenth of
// their bytes.
func (l *slowLink) stats() (share float64, ages []time.Duration, travel time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	var all, before, counted int
	for _, s := range l.sends {
		all += s.bytes
	}

	var begin, end time.Time
	for _, s := range l.sends {
		switch {
		case before < all/10:
			begin = s.sent
		case before < all-all/10:
			end = s.sent
			counted = counted + s.bytes
			ages = append(ages, s.confirmed.Sub(s.taken))
			travel = max(travel, s.sent.Sub(s.taken)+2*l.delay)
		}

		before += s.bytes
	}

	l.sends = nil
	l.answered = 0
	slices.Sort(ages)

	return float64(l.transferTime(counted)) / float64(end.Sub(begin)), ages, travel
}

// relay copies frames in one direction until the connection closes.
func (l *slowLink) relay(from, to net.Conn, d wiretest.Direction) {
	type parcel struct {
		frame []byte
		due   time.Time
	}
	queue := make(chan parcel, 4096)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer close(queue)

	sender.Go(func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.frame) // the other direction detects a closed connection
		}

		to.Close()
	})

	for {
		frame := make([]byte, 4)
		if _, err := io.ReadFull(from, frame); err != nil {
			return
		}

		frame = append(frame, make([]byte, binary.BigEndian.Uint32(frame))...)
		if _, err := io.ReadFull(from, frame[4:]); err != nil {
			return
		}

		queue <- parcel{frame, l.enqueue(frame, d)}
	}
}

// serve runs the link between the addresses TARGET=LISTEN until the test ends.
func (l *slowLink) serve(t testing.TB, addresses string) (url string) {
	target, listen, _ := strings.Cut(addresses, "=")
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		t.Fatal(err)
	}

	var all sync.WaitGroup
	all.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}

			all.Go(func() {
				time.Sleep(2 * l.delay) // the handshake
				far, err := net.Dial("tcp", target)
				if err != nil {
					near.Close()
					return
				}

				all.Go(func() { l.relay(near, far, wiretest.Up) })
				l.relay(far, near, wiretest.Down)
			})
		}
	})
	t.Cleanup(func() { listener.Close(); all.Wait() })

	return "pulsar://" + listener.Addr().String()
}

// order returns the ordering key of message i. Alternating keys prevent batching.
func (s sendMode) order(i int) string {
	if !s.singly {
		return ""
	}

	return string(rune('a' + i%2))
}

// publishBacklog stores n sensor messages on a local topic, one per entry.
func (fx *fixture) publishBacklog(name string, n int, order func(int) string) {
	fx.t.Helper()
	payloads := wiretest.SensorPayloads()
	topic := fx.topic(name)
	p, err := topic.AddProducer(fx.context(), edge.ProducerOptions{Name: "sensor"}, inproc.Discard{}, local.Peer)
	if err != nil {
		fx.t.Fatal(err)
	}

	var stored sync.WaitGroup
	defer p.Close(nil)

	for i := range n {
		meta := &pulsarpb.MessageMetadata{
			ProducerName: proto.String("sensor"),
			SequenceId:   proto.Uint64(uint64(i)),
			PublishTime:  proto.Uint64(uint64(time.Now().UnixMilli())),
		}
		if key := order(i); key != "" {
			meta.OrderingKey = []byte(key)
		}

		data, err := wire.Build(meta, payloads[i%len(payloads)])
		if err != nil {
			fx.t.Fatal(err)
		}

		grant, err := fx.broker.Memory().Acquire(fx.t.Context(), memory.PoolPublish, int64(len(data)))
		if err != nil {
			fx.t.Fatal(err)
		}

		stored.Add(1)
		entryMeta := edge.EntryMetadata{
			Producer:          "sensor",
			SequenceID:        int64(i),
			HighestSequenceID: int64(i),
			Messages:          1,
			PublishTime:       int64(meta.GetPublishTime()),
		}
		p.Publish(edge.Message{Meta: entryMeta, Data: data, Lease: grant}, func(_ edge.Receipt, err error) {
			if err != nil {
				fx.t.Error(err)
			}

			stored.Done()
		})
	}

	stored.Wait()
}

// sendMode describes how a backlog is sent.
type sendMode struct {
	singly      bool // otherwise batched as usual
	compression route.Compression
	topics      int // number of topics that share the messages
}

func (s sendMode) String() string {
	if s.singly {
		return fmt.Sprint("singles, ", s.compression)
	}

	return fmt.Sprint("batches, ", s.compression)
}
