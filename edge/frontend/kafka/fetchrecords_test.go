package kafka

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// pipeListener accepts in-memory connections. Unlike a socket, such a connection has no buffers and no timers: the
// server's write blocks at the first byte that the client has not read.
type pipeListener struct {
	net.Listener
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case nc := <-l.conns:
		return nc, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return l.Listener.Close()
}

// noWriteTimeout keeps stalled clients connected, however long a test takes.
func noWriteTimeout(o *Options, _ *broker.Options) { o.WriteTimeout = time.Hour }

// stalledFetch is a client that has sent a fetch, and has read only the size of the response.
type stalledFetch struct {
	*testClient
	req  *kmsg.FetchRequest
	size uint32
}

// stallFetches returns once the responses to n clients have begun.
func (f *fixture) stallFetches(n int, req *kmsg.FetchRequest) []stalledFetch {
	f.t.Helper()
	conns := make(chan net.Conn)
	f.listen(func(l net.Listener) net.Listener {
		return &pipeListener{Listener: l, conns: conns, done: make(chan struct{})}
	})
	all := make([]stalledFetch, n)
	for i := range all {
		near, far := net.Pipe()
		f.t.Cleanup(func() { near.Close() })
		conns <- far
		c := &testClient{Conn: near, t: f.t}
		c.send(req)
		c.SetReadDeadline(time.Now().Add(testTimeout))
		all[i] = stalledFetch{testClient: c, req: req}
		// One at a time, so that the responses do not shrink for a queue.
		if err := binary.Read(c, binary.BigEndian, &all[i].size); err != nil {
			f.t.Fatalf("response %d: %v", i, err)
		}
	}

	return all
}

// resume reads the rest of the response.
func (s stalledFetch) resume() (fetched, error) {
	s.SetReadDeadline(time.Now().Add(testTimeout))
	data := make([]byte, s.size)
	resp := s.req.ResponseKind()
	if _, err := io.ReadFull(s, data); err != nil {
		return fetched{}, err
	}

	if err := resp.ReadFrom(data[5:]); err != nil {
		return fetched{}, err
	}

	return decodeFetched(s.t, s.req, resp)[0], nil
}

// sizeReceiver is a consumer of the core, like those of the Pulsar listener and the uplink.
type sizeReceiver struct {
	inproc.Discard
	sizes chan int
}

func (sizeReceiver) WritableBytes() int { return 1 << 20 }

func (r sizeReceiver) Deliver(d edge.Delivery) {
	d.Lease.Release()
	r.sizes <- len(d.Entry.Data)
}

// deliverLargest passes the largest message to a subscription, which needs nearly all read memory.
func (f *fixture) deliverLargest() {
	f.t.Helper()
	s := f.source("largest")
	r := sizeReceiver{sizes: make(chan int, 1)}
	s.fill(1, 5<<20-100)
	o := edge.SubscribeOptions{Name: "s", Initial: edge.InitialEarliest, Epoch: -1}
	c, err := s.topic.Subscribe(f.t.Context(), o, r, inproc.Peer{})
	if err != nil {
		f.t.Fatal(err)
	}
	defer c.Close()

	c.Flow(1)
	f.eventually("the subscription has its message", func() bool { return len(r.sizes) > 0 })
}

func liveHeapBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// Others get their messages while the stalled clients are still connected, so they did not have to
// wait for a timeout. The test measures the heap, so it is not parallel.
func TestStalledConsumersHoldLittleMemoryAndDelayNobody(t *testing.T) {
	for name, size := range map[string]int{"small entries": 10_000, "entries above the response limit": 1200_000} {
		t.Run(name, func(t *testing.T) {
			f := serve(t, noWriteTimeout)
			values := f.source("t").fill(2400_000/size, size)
			before := liveHeapBytes()
			stalled := f.stallFetches(100, fetchFrom("t", 0))
			if stalled[0].size < 900_000 {
				t.Fatalf("a response of %d bytes may not stall", stalled[0].size)
			}

			// Each response is blocked in its first write, so nothing is being converted.
			if grown := liveHeapBytes() - before; grown > 8<<20 {
				t.Errorf("the heap has grown by %d bytes, want at most 8 MiB", grown)
			}

			if used, limit := f.broker.Memory().Usage(memory.PoolRead); used > limit*2/3 {
				t.Errorf("%d of %d bytes of read memory are used, want a third to be free", used, limit)
			}

			c := f.dial()
			for offset := int64(0); offset < int64(len(values)); {
				got := c.fetchAll(fetchFrom("t", offset))[0]
				got.expect(t, max(got.next, offset+1), values[offset:got.next]...)
				offset = got.next
			}

			f.deliverLargest()

			for _, s := range []stalledFetch{stalled[0], stalled[99]} {
				got, err := s.resume()
				if err != nil {
					t.Fatalf("resume a response of %d bytes: %v", s.size, err)
				}

				got.expect(t, got.next, values[:got.next]...)
			}

			for _, s := range stalled {
				s.Close()
			}

			f.eventually("the memory is released", func() bool {
				used, _ := f.broker.Memory().Usage(memory.PoolRead)
				return used == 0 && f.server.fetcher.overdraft.Kept() == 0 && f.server.Status().Connections == 1
			})
		})
	}
}

func TestConsumerThatKeepsUpDoesNotQueueBehindBacklogs(t *testing.T) {
	t.Parallel()
	f := serve(t)
	s := f.source("t")
	values := s.fill(2000, 10)
	compressed, _ := wire.AppendSingle(nil, &pulsarpb.SingleMessageMetadata{}, make([]byte, 50_000))
	f.source("compressed").entry(&pulsarpb.MessageMetadata{
		NumMessagesInBatch: new(int32(1)),
		Compression:        pulsarpb.CompressionType_SNAPPY.Enum(),
		UncompressedSize:   new(uint32(len(compressed))),
	}, snappy.Encode(nil, compressed), nil)

	fetcher := f.server.fetcher
	fetcher.overdraft.Keep(1 << 30) // as unread responses do
	backlog := f.dial()
	expanding := f.dial()
	backlog.send(fetchFrom("t", 0))
	id := expanding.send(fetchFrom("compressed", 0))
	f.eventually("both large responses are queued", func() bool { return fetcher.overdraft.Waiting() == 2 })
	f.dial().fetchAll(fetchFrom("t", 1990))[0].expect(t, 2000, values[1990:]...)
	fetcher.overdraft.Repay(1 << 30)
	req := fetchFrom("compressed", 0)
	decodeFetched(t, req, expanding.receive(req, id))[0].expect(t, 1, string(make([]byte, 50_000)))
}

func TestEvictedResponseRepeatsItsSkippedEntries(t *testing.T) {
	t.Parallel()
	f := serve(t, noWriteTimeout)
	s := f.source("t")
	var values []string

	for range 30 {
		values = append(values, s.fill(3, 10_000)...)
		s.chunk(10)
	}

	stalled := f.stallFetches(1, fetchFrom("t", 0))[0]
	f.deliverLargest()
	got, err := stalled.resume()
	if got.expect(t, 119, values...); err != nil || f.server.Status().SkippedEntries != 30 {
		t.Errorf("error %v and %d skipped entries, want 30", err, f.server.Status().SkippedEntries)
	}
}

func TestEvictedResponseEndsTheConnectionIfItsEntriesAreGone(t *testing.T) {
	t.Parallel()
	f := serve(t, noWriteTimeout)
	s := f.source("t")
	s.fill(100, 10_000)
	stalled := f.stallFetches(1, fetchFrom("t", 0))[0]
	f.crowd(memory.PoolRead)
	f.eventually("the response is evicted", func() bool { return f.server.fetcher.overdraft.Kept() == 0 })
	if err := s.topic.Retention().TrimNow(t.Context(), false); err != nil {
		t.Fatal(err)
	}

	if _, err := stalled.resume(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got error %v, want a closed connection", err)
	}
}
