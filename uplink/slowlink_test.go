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
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// slowLink is a link that is slow or far: what it carries in a second, and how long a byte travels. All its
// connections share it. It takes whatever it is given and lets it wait, as modems do.
type slowLink struct {
	name  string
	rate  int           // bytes per second each way, 0 for no bound
	delay time.Duration // one way

	mu       sync.Mutex
	free     [2]time.Time // when each direction has sent what it took
	sends    []passage    // answered in their order, or nearly
	answered int          // of them
}

// passage is the way of a SEND and its receipt.
type passage struct {
	bytes                  int
	taken, sent, confirmed time.Time
}

// needs is how long the link is busy with n bytes.
func (l *slowLink) needs(n int) time.Duration {
	if l.rate == 0 {
		return 0
	}
	return time.Duration(n) * time.Second / time.Duration(l.rate)
}

// book has the link carry a frame, and says when it arrives.
func (l *slowLink) book(frame []byte, d wiretest.Direction) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.free[d] = flow.Later(l.free[d], now).Add(l.needs(len(frame)))
	due := l.free[d].Add(l.delay)
	switch f, _ := wire.SplitFrame(frame); f.Type {
	case pulsarpb.BaseCommand_SEND:
		l.sends = append(l.sends, passage{bytes: len(frame), taken: now, sent: l.free[d]})
	case pulsarpb.BaseCommand_SEND_RECEIPT:
		l.sends[l.answered].confirmed = due
		l.answered++
	}
	return due
}

// use tells of all SENDs since it was last asked, but for the first and the last tenth of their bytes, how much
// of the link they have filled, and how old their receipts were, sorted, and the oldest had the cloud answered at once.
func (l *slowLink) use() (share float64, ages []time.Duration, travel time.Duration) {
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
			end, counted, ages = s.sent, counted+s.bytes, append(ages, s.confirmed.Sub(s.taken))
			travel = max(travel, s.sent.Sub(s.taken)+2*l.delay)
		}
		before += s.bytes
	}
	l.sends, l.answered = nil, 0
	slices.Sort(ages)
	return float64(l.needs(counted)) / float64(end.Sub(begin)), ages, travel
}

// carry moves one direction until it ends.
func (l *slowLink) carry(from, to net.Conn, d wiretest.Direction) {
	type parcel struct {
		frame []byte
		due   time.Time
	}
	way := make(chan parcel, 4096)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer close(way)
	sender.Go(func() {
		for p := range way {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.frame) // who has gone is noticed by the other direction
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
		way <- parcel{frame, l.book(frame, d)}
	}
}

// serve puts the link between two addresses, TARGET=LISTEN, until the test ends.
func (l *slowLink) serve(t *testing.T, way string) (url string) {
	target, listen, _ := strings.Cut(way, "=")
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
				all.Go(func() { l.carry(near, far, wiretest.Up) })
				l.carry(far, near, wiretest.Down)
			})
		}
	})
	t.Cleanup(func() { listener.Close(); all.Wait() })
	return "pulsar://" + listener.Addr().String()
}

// order is the ordering key of message i. Messages of different ones share no batch, so that the uplink sends
// a backlog singly.
func (s shape) order(i int) string {
	if !s.singly {
		return ""
	}
	return string(rune('a' + i%2))
}

// waited is a backlog of such messages on a local topic, each an entry of its own.
func (r *fixture) waited(name string, n int, order func(int) string) {
	r.t.Helper()
	payloads, topic := wiretest.SensorPayloads(), r.topic(name)
	p, err := topic.AddProducer(r.context(), edge.ProducerOptions{Name: "sensor"}, inproc.Discard{}, local.Peer)
	if err != nil {
		r.t.Fatal(err)
	}
	var stored sync.WaitGroup
	defer p.Close(nil)
	for i := range n {
		meta := &pulsarpb.MessageMetadata{ProducerName: proto.String("sensor"), SequenceId: proto.Uint64(uint64(i)), PublishTime: proto.Uint64(uint64(time.Now().UnixMilli()))}
		if key := order(i); key != "" {
			meta.OrderingKey = []byte(key)
		}
		data, err := wire.Build(meta, payloads[i%len(payloads)])
		if err != nil {
			r.t.Fatal(err)
		}
		grant, err := r.broker.Memory().Acquire(r.t.Context(), memory.PoolPublish, int64(len(data)))
		if err != nil {
			r.t.Fatal(err)
		}
		stored.Add(1)
		facts := edge.EntryMetadata{Producer: "sensor", SequenceID: int64(i), HighestSequenceID: int64(i), Messages: 1, PublishTime: int64(meta.GetPublishTime())}
		p.Publish(edge.Message{Meta: facts, Data: data, Lease: grant}, func(_ edge.Receipt, err error) {
			if err != nil {
				r.t.Error(err)
			}
			stored.Done()
		})
	}
	stored.Wait()
}

// shape is how messages are sent.
type shape struct {
	singly      bool // else in batches as the program makes them
	compression Compression
	topics      int // that share the messages
}

func (s shape) String() string {
	if s.singly {
		return fmt.Sprint("singles, ", s.compression)
	}
	return fmt.Sprint("batches, ", s.compression)
}
