package uplink

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// readings are payloads of 1 KiB that compress as such things do, more than a batch has.
func readings() [][]byte {
	rng, all := rand.New(rand.NewPCG(1, 1)), make([][]byte, 1000)
	for i := range all {
		for len(all[i]) < 1024 {
			all[i] = fmt.Appendf(all[i], `{"sensor":"pump-%d","pressure":%.3f,"temperature":%.2f},`, rng.IntN(20), rng.Float64()*9, 20+rng.Float64()*5)
		}
		all[i] = all[i][:1024]
	}
	return all
}

// order is the ordering key of message i. Messages of different ones share no batch, so that the uplink sends
// a backlog singly.
func (s shape) order(i int) string {
	if s.batch != 1 {
		return ""
	}
	return string(rune('a' + i%2))
}

// waited is a backlog of such messages on a local topic, each an entry of its own.
func (r *rig) waited(name string, n int, order func(int) string) { r.waitedBy(name, n, 1, order) }

// waitedBy is one that was published in batches of so many, 1 for singly.
func (r *rig) waitedBy(name string, n, each int, order func(int) string) {
	r.t.Helper()
	payloads, topic := readings(), r.topic(name)
	p, err := topic.AddProducer(r.context(), edge.ProducerOptions{Name: "sensor"}, nobody{}, self{})
	if err != nil {
		r.t.Fatal(err)
	}
	var stored sync.WaitGroup
	defer p.Close(nil)
	for i := 0; i < n; i += each {
		meta := &pulsarpb.MessageMetadata{ProducerName: proto.String("sensor"), SequenceId: proto.Uint64(uint64(i)), PublishTime: proto.Uint64(uint64(time.Now().UnixMilli()))}
		if key := order(i); key != "" {
			meta.OrderingKey = []byte(key)
		}
		payload := payloads[i%len(payloads)]
		if each > 1 {
			payload, meta.NumMessagesInBatch = nil, proto.Int32(int32(each))
			for k := i; k < i+each && err == nil; k++ {
				payload, err = wire.AppendSingle(payload, &pulsarpb.SingleMessageMetadata{}, payloads[k%len(payloads)])
			}
		}
		data, unbuilt := wire.Build(meta, payload)
		if err := errors.Join(err, unbuilt); err != nil {
			r.t.Fatal(err)
		}
		grant, err := r.broker.Budget().Take(r.t.Context(), edge.SharePublish, int64(len(data)))
		if err != nil {
			r.t.Fatal(err)
		}
		stored.Add(1)
		facts := edge.Facts{Producer: "sensor", Sequence: int64(i), Highest: int64(i), Messages: int32(each), Batch: each > 1, Publish: int64(meta.GetPublishTime())}
		p.Publish(edge.Message{Facts: facts, Data: data, Grant: grant}, func(_ edge.Receipt, err error) {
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
	batch       int // 1 for single sends, 0 for batches as the program makes them
	compression Compression
	topics      int // that share the messages
}

func (s shape) String() string {
	switch s.batch {
	case 0:
		return fmt.Sprint("batches, ", s.compression)
	case 1:
		return fmt.Sprint("singles, ", s.compression)
	}
	return fmt.Sprintf("batches of %d, %s", s.batch, s.compression)
}

// pending is how many messages the bare client has on the way.
func (s shape) pending() int { return max(1000, 4*s.batch) }

// options are those for the batches of the bare client, and as much on the way.
func (s shape) options() Options {
	o := DefaultOptions()
	o.BatchMessages, o.WindowMessages = s.batch, s.pending()
	if s.batch == 1 {
		o.BatchMessages = s.pending() // so many singles may be unanswered
	}
	o.BatchBytes, o.WindowBytes = o.BatchMessages*1200, o.WindowMessages*1200
	return o
}

// backlog is an uplink that is paused, for which n messages wait.
func (s shape) backlog(t *testing.T, o Options, url, topic string, n int) *life {
	o.URL, o.EdgeID = url, "rate"
	o.Routes = []Route{{From: "in-*", To: topic + "-{1}", Provenance: ProvenanceNone, Compression: s.compression}}
	l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
	l.up.link.gate.again() // a fleet's first moments after power are not what is measured
	if err := l.up.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for i := range s.topics {
		l.waited(fmt.Sprint("in-", i), n/s.topics, s.order)
	}
	return l
}

// drain lets n more messages go, and returns how many went in a second behind the first tenth.
func (l *life) drain(n int) float64 {
	before, c := l.reach(0), &l.up.courtesy
	c.mu.Lock()
	c.published, c.until = l.broker.Published(), time.Time{} // who has filled the store is gone, and nobody to give way to
	c.mu.Unlock()
	if err := l.up.Resume(l.t.Context(), ""); err != nil {
		l.t.Fatal(err)
	}
	first, begin := l.reach(before+n/10), time.Now()
	rate := float64(l.reach(before+n)-first) / time.Since(begin).Seconds()
	if err := l.up.Pause(l.t.Context(), ""); err != nil {
		l.t.Fatal(err)
	}
	return rate
}

// reach waits until the cloud has confirmed so many messages, and returns how many it has.
func (r *rig) reach(most int) int {
	for late := time.After(10 * time.Minute); ; {
		sent := 0
		for _, f := range r.up.forwarders() {
			sent += int(f.counts.sent.Load() + f.counts.duplicates.Load())
		}
		if sent >= most {
			return sent
		}
		select {
		case <-time.After(10 * time.Millisecond): // seldom: the bare client has nobody looking on
		case <-late:
			r.t.Fatalf("%d of %d messages after ten minutes", sent, most)
		}
	}
}

// client is the same with the bare official client.
func (s shape) client(t *testing.T, url, topic string, n int) float64 {
	c, err := quietClient(url, true)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	p, err := c.CreateProducer(pulsar.ProducerOptions{
		Topic: topic + "-0", MaxPendingMessages: s.pending(), SendTimeout: -1, CompressionType: compressionOf(s.compression),
		DisableBatching: s.batch == 1, BatchingMaxMessages: uint(s.batch), BatchingMaxSize: noLimit, BatchingMaxPublishDelay: 100 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	payloads, got, all := readings(), 0, make(chan struct{})
	var begin time.Time
	for i := range n {
		p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: payloads[i%len(payloads)], OrderingKey: s.order(i)}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			if err != nil {
				t.Error(err)
			}
			switch got++; got { // receipts come one after the other
			case n / 10:
				begin = time.Now()
			case n:
				close(all)
			}
		})
	}
	if err := p.FlushWithCtx(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-all
	return float64(n-n/10) / time.Since(begin).Seconds()
}

// repetitions is how often a rate is measured.
func repetitions() int {
	if n, err := strconv.Atoi(os.Getenv("WAYSIDE_REPS")); err == nil {
		return n
	}
	return 3
}

// TestDrainRateBesideTheClient holds what the uplink drains against what the bare official client sends by the same shape.
// It judges nothing. scripts/uplink rate runs it.
func TestDrainRateBesideTheClient(t *testing.T) {
	cloud, reps := findPulsar(t), repetitions()
	for _, s := range []shape{{1, CompressionNone, 1}, {100, CompressionNone, 1}, {100, CompressionZstd, 1}, {500, CompressionNone, 1}, {500, CompressionZstd, 1}} {
		for _, each := range []int{1, 100} { // an entry for each message is the most work for the store and the core
			if each > 1 && (s.batch == 1 || s.compression != CompressionNone) {
				continue
			}
			name := fmt.Sprintf("%v, %d in an entry", s, each)
			t.Run(name, func(t *testing.T) {
				s.client(t, cloud.url, fresh("warm"), 300_000) // Java gets faster for a while
				var ratios, rates []float64
				var theirTime, ourTime float64
				for range reps {
					bare, ours := s.inTurns(t, cloud, each)
					ratios, rates = append(ratios, ours/bare), append(rates, ours)
					theirTime, ourTime = theirTime+1/bare, ourTime+1/ours
				}
				slices.Sort(ratios)
				slices.Sort(rates)
				t.Logf("%-37s %6.0f msg/s, %.2f of the bare client (%.2f to %.2f), %.2f over all turns", name, rates[reps/2],
					ratios[reps/2], ratios[0], ratios[reps-1], theirTime/ourTime)
			})
		}
	}
}

// inTurns returns the messages a second of the bare client and of the uplink. They take short turns, so that whatever else
// the machine does meets both, and each comes as often as the other behind the filling of the store: on a virtual machine that
// leaves the cloud with memory which has to be fetched from the host.
func (s shape) inTurns(t *testing.T, cloud *realPulsar, each int) (bare, ours float64) {
	const turns = 6
	n := 100_000 // about a second
	if s.batch == 1 {
		n = 30_000
	}
	theirs, topic := fresh("bare"), fresh("rate")
	holdTopics(t, cloud.client(t), theirs+"-0", topic+"-0")
	l := s.backlog(t, s.options(), cloud.url, topic, 0)
	defer l.end()
	l.waitedBy("in-0", n/2, each, s.order) // a turn's end is seen a little later, and is not the backlog's
	for turn := range turns {
		l.waitedBy("in-0", n, each, s.order)
		for k := range 2 {
			if k == turn%2 {
				bare += 1 / s.client(t, cloud.url, theirs, n)
			} else {
				ours += 1 / l.drain(n)
			}
		}
	}
	return turns / bare, turns / ours
}

// TestDrainRateOverLinks tells how much of a narrow link a drain fills, and how long receipts take then.
func TestDrainRateOverLinks(t *testing.T) {
	cloud := findPulsar(t)
	shape{1, CompressionNone, 1}.client(t, cloud.url, fresh("warm"), 200_000)
	for i, l := range []*wide{
		{name: "10 Mbit 40 ms", rate: 10_000_000 / 8, delay: 20 * time.Millisecond},
		{name: "256 kbit 600 ms", rate: 256_000 / 8, delay: 300 * time.Millisecond},
	} {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			url := l.serve(t, waysToCloud()[i])
			for _, s := range []shape{{1, CompressionNone, 1}, {0, CompressionNone, 1}, {0, CompressionZstd, 1}, {0, CompressionNone, 25}} {
				n := max(l.rate/100, 1000, 100*s.topics) // ten seconds, or some windows
				if s.compression != CompressionNone {
					n *= 6
				}
				for range repetitions() {
					device := s.backlog(t, DefaultOptions(), url, fresh(fmt.Sprint("link", i)), n)
					rate := device.drain(n / s.topics * s.topics)
					device.end()
					share, ages, travel := l.use()
					t.Logf("%-14v %2d topics %5.0f msg/s, %.3f of the link; receipts after %v, 99 in 100 within %v, at most %v (%v without the cloud's own time), where 200 KB take %v", s, s.topics, rate, share,
						ages[len(ages)/2].Round(time.Millisecond), ages[len(ages)*99/100].Round(time.Millisecond), ages[len(ages)-1].Round(time.Millisecond),
						travel.Round(time.Millisecond), l.needs(200_000))
				}
			}
		})
	}
}

// TestDrainRateOfFiveHundredTopics tells how soon all have receipts, beside one that the cloud refuses: first while it makes
// their topics, then when it has them.
func TestDrainRateOfFiveHundredTopics(t *testing.T) {
	const topics, each = 500, 10
	cloud, o := findPulsar(t), DefaultOptions()
	o.URL, o.EdgeID = cloud.url, "many"
	o.Routes = []Route{{From: "in-*", To: fresh("many") + "-{1}"}, {From: "refused", To: "nobody/has/this"}}
	l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
	l.up.link.gate.again()
	for round := range 1 + repetitions() {
		if err := l.up.Pause(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		l.publish("refused", round, round+1)
		for i := range topics {
			l.publish(fmt.Sprint("in-", i), round*each, (round+1)*each)
		}
		if err := l.up.Resume(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		l.reach((round + 1) * topics * each)
		t.Logf("round %d: all are there after %v", round, time.Since(begin).Round(time.Millisecond))
	}
}
