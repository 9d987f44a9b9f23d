package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// A publisher connects, and publishes the payloads that next returns until it returns nil or an error occurs. It calls
// next again only after the previous payload was acknowledged.
type publisher func(ctx context.Context, next func() []byte) error

// A subscriber connects, and passes each message to deliver until ctx ends or an error occurs. id identifies the stored
// message, so that a redelivery can be distinguished from a duplicate. It is empty if the protocol excludes
// redeliveries. The subscriber calls ready once its subscription exists.
type subscriber func(ctx context.Context, ready func(), deliver func(id string, payload []byte)) error

// A stream is the sequence of numbered messages of one bystander. A message whose outcome is unknown is not sent
// again, so no number may arrive twice.
type stream struct {
	name      string
	interval  time.Duration
	publish   publisher
	local     subscriber // nil if the bystander only publishes
	session   string     // the client ID of a local MQTT subscriber that gets bulky messages; see droppedFromQueue
	target    string     // its cloud topic, or "" if it is not routed
	otherKeys []string   // the keys of the other streams on the target
	bulky     bool       // its messages are large while a step overflows the store
	padded    bool       // its messages have queuePadding
	absent    bool       // the local subscriber is disconnected during the disturbances
	stalls    bool       // the absent subscriber stays connected instead, and reads nothing after its first message
	steady    bool       // the publisher reconnects only after an error
	retains   bool       // its messages are retained under the MQTT topic that is its name
	creates   bool       // it creates a stored object instead of sending a message
	rules     []string   // the names of the rule that its messages pass through before they are routed
	fromCloud bool       // it publishes in the cloud, and a downlink stores its messages
	filtered  bool       // routes select its messages by mqtt filters

	waiting     atomic.Bool   // it has not been served for patience/2, and health reports no cause
	longestWait time.Duration // only its goroutine in watchService writes it

	mu              sync.Mutex
	sent            int    // the number of the latest message
	suspended       bool   // an edit has removed its route or downlink
	optional        []span // messages that need not arrive
	priorityChanges []int  // the number of the latest message after each edit of the priority of its route
	rolledBack      int    // the number of the latest message at the time of the latest restore
	mayBeLate       bool   // the backup may have messages that an overflow has dropped before the restore
	disconnect      func() // ends the connection of the local subscriber
	acked           []int
	receivers       []*receiver
	lastServed      time.Time
	lastErr         error
}

// A span is a range of message numbers, including both ends.
type span struct{ first, last int }

func covers(spans []span, n int) bool {
	return slices.ContainsFunc(spans, func(s span) bool { return s.first <= n && n <= s.last })
}

// spansOf joins consecutive numbers into spans, and keeps their order.
func spansOf(numbers []int) (spans []span) {
	for i, n := range numbers {
		if i == 0 || n != numbers[i-1]+1 {
			spans = append(spans, span{first: n})
		}

		spans[len(spans)-1].last = n
	}

	return spans
}

// A receiver records the messages of a stream that have arrived at one subscriber.
type receiver struct {
	name  string
	ids   map[int]string
	order []int
}

// probeStream is the stream of messages that belong to no bystander.
const probeStream = "probe"

type reading struct {
	Stream string `json:"stream"`
	N      int    `json:"n"`
}

// bystanders runs the streams.
type bystanders struct {
	site    *site
	streams []*stream

	ending         chan struct{} // closed when the absent subscribers may connect
	stopPublishing context.CancelFunc
	stopReceiving  context.CancelFunc
	publishers     sync.WaitGroup
	subscribers    sync.WaitGroup
}

func startBystanders(s *site, rng *rand.Rand) *bystanders {
	b := &bystanders{site: s, streams: s.streams, ending: make(chan struct{})}
	receiving, stopReceiving := context.WithCancel(s.t.Context())
	publishing, stopPublishing := context.WithCancel(receiving)
	b.stopReceiving = stopReceiving
	b.stopPublishing = stopPublishing
	s.t.Cleanup(b.stop)

	for i, st := range b.streams {
		period := func() time.Duration { return time.Duration(3000+rng.IntN(5000)) * time.Millisecond }
		if st.local != nil {
			b.subscribe(receiving, st, "subscriber", st.local, period())
		}

		if st.target != "" {
			topic := s.cloud.namespace + "/" + st.target
			b.subscribe(receiving, st, "cloud",
				subscribeWith(s.cloudClient, topic, fmt.Sprint("bystander-", i), st.otherKeys...), time.Hour)
		}

		st.served()
		reconnectAfter := period()
		b.publishers.Go(func() { b.publish(publishing, st, reconnectAfter) })
	}

	return b
}

func (b *bystanders) stop() {
	b.stopReceiving()
	b.publishers.Wait()
	b.subscribers.Wait()
}

// publish publishes until ctx ends, with a new connection after each period.
func (b *bystanders) publish(ctx context.Context, st *stream, period time.Duration) {
	for ctx.Err() == nil {
		connected := time.Now()
		pending := false
		err := st.publish(ctx, func() []byte {
			if pending {
				st.acknowledged()
			}

			if !pause(ctx, st.interval) || (pending && !st.steady && time.Since(connected) > period) {
				return nil
			}

			pending = true
			payload, _ := json.Marshal(reading{st.name, st.next()}) // it cannot fail
			if st.padded {
				payload = append(payload, strings.Repeat(" ", queuePadding)...)
			}

			if st.bulky {
				payload = append(payload, strings.Repeat(" ", int(b.site.padding.Load()))...)
			}

			b.site.sent.Add(int64(len(payload)))
			b.site.requests.Add(1)

			return payload
		})
		st.retryAfter(ctx, err)
	}
}

// subscribe starts a subscriber that reconnects after each period, and waits until it has subscribed.
func (b *bystanders) subscribe(ctx context.Context, st *stream, name string, receive subscriber, period time.Duration) {
	r := &receiver{name: name, ids: map[int]string{}}
	st.receivers = append(st.receivers, r)
	subscribed := make(chan struct{})
	ready := sync.OnceFunc(func() { close(subscribed) })
	var report sync.Once
	deliver := func(id string, payload []byte) {
		if err := st.arrived(r, id, payload); err != nil {
			report.Do(func() { b.site.failf("%s: %s: %v", st.name, name, err) })
		}
	}
	b.subscribers.Go(func() {
		awaitEnding := func() {
			select {
			case <-b.ending:
			case <-ctx.Done():
			}
		}

		if st.absent {
			first, leave := context.WithCancel(ctx)
			if st.stalls {
				_ = receive(first, ready, func(id string, m []byte) { deliver(id, m); awaitEnding(); leave() })
			} else {
				_ = receive(first, func() { ready(); leave() }, deliver) // the caller notices a failure
			}

			awaitEnding()
		}

		for ctx.Err() == nil {
			// The period begins when the subscriber is ready, so that a slow subscribe is not interrupted.
			connection, disconnect := context.WithCancel(ctx)
			if name != "cloud" {
				st.connected(disconnect)
			}

			err := receive(connection, func() { ready(); time.AfterFunc(period, disconnect) }, deliver)
			st.retryAfter(connection, err)
			disconnect()
		}
	})

	select {
	case <-subscribed:
	case <-time.After(harness.Timeout):
		b.site.t.Fatalf("%s: the %s did not subscribe: %v", st.name, name, st.err())
	}
}

func (st *stream) retryAfter(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}

	st.mu.Lock()
	st.lastErr = err
	st.mu.Unlock()
	pause(ctx, 200*time.Millisecond)
}

func (st *stream) err() error {
	st.mu.Lock()
	defer st.mu.Unlock()

	return st.lastErr
}

func (st *stream) served() {
	st.mu.Lock()
	defer st.mu.Unlock()

	st.lastServed = time.Now()
}

func (st *stream) connected(disconnect func()) {
	st.mu.Lock()
	defer st.mu.Unlock()

	st.disconnect = disconnect
}

// next returns the number of a new message.
func (st *stream) next() int {
	st.mu.Lock()
	defer st.mu.Unlock()

	st.sent++

	return st.sent
}

func (st *stream) lastSent() int {
	st.mu.Lock()
	defer st.mu.Unlock()

	return st.sent
}

// acknowledged records the acknowledgement of the latest message.
func (st *stream) acknowledged() {
	st.mu.Lock()
	defer st.mu.Unlock()

	st.acked = append(st.acked, st.sent)
	if st.local == nil || st.absent {
		st.lastServed = time.Now()
	}
}

// suspend records that an edit is about to remove the route or the downlink of the stream. Messages that are stored
// without a route need not reach the cloud. Neither do earlier messages that a rule may not have processed yet.
func (st *stream) suspend() {
	st.mu.Lock()
	defer st.mu.Unlock()

	if !st.suspended && st.target != "" {
		first := st.sent
		if st.rules != nil {
			first = 0
		}

		st.optional = append(st.optional, span{first, math.MaxInt})
	}

	st.suspended = true
}

// resume records that the edit that suspended the stream has been reverted.
func (st *stream) resume() {
	st.mu.Lock()
	defer st.mu.Unlock()

	if !st.suspended {
		return
	}

	for i := range st.optional {
		st.optional[i].last = min(st.optional[i].last, st.sent)
	}

	st.suspended = false
	st.lastServed = time.Now()
}

// rollBack records the restore of a backup that began after message n was sent. The backup may lack that message, all
// later ones, and any message of a downlink. The local subscriber reconnects, because its position is ahead of the
// backup.
func (st *stream) rollBack(n int, overflows bool) {
	st.mu.Lock()
	defer st.mu.Unlock()

	if st.fromCloud {
		n = 0
	}

	st.optional = append(st.optional, span{n, st.sent})
	st.rolledBack = st.sent
	st.mayBeLate = overflows
	if st.disconnect != nil {
		st.disconnect()
	}
}

// arrived records a message, and returns an error if it should not have arrived.
func (st *stream) arrived(r *receiver, id string, payload []byte) error {
	var m reading
	err := json.Unmarshal(payload, &m)
	if m.Stream == probeStream {
		return nil
	}

	if err != nil || m.Stream != st.name {
		return fmt.Errorf("received a message that no permitted client has sent: %.60q", payload)
	}

	st.mu.Lock()
	defer st.mu.Unlock()

	if earlier, seen := r.ids[m.N]; seen {
		// A restore returns local subscriptions to their positions in the backup. checkRepeats checks the cloud's
		// duplicates.
		redelivered := id != "" && id == earlier
		if !redelivered && m.N > st.rolledBack {
			return fmt.Errorf("message %d arrived twice, as %q and as %q", m.N, earlier, id)
		}

		return nil
	}

	r.ids[m.N] = id
	r.order = append(r.order, m.N)
	if r.name != "cloud" {
		st.lastServed = time.Now()
	}

	return nil
}

// compare returns the acknowledged messages that r lacks. If others arrived out of order, it describes the first of
// them.
func (st *stream) compare(r *receiver) (missing []int, disorder string) {
	st.mu.Lock()
	defer st.mu.Unlock()

	for _, n := range st.acked {
		if _, ok := r.ids[n]; !ok && !covers(st.optional, n) {
			missing = append(missing, n)
		}
	}

	return missing, st.findDisorder(r)
}

// findDisorder describes the first acknowledged message that has overtaken an earlier one without an excuse, or returns
// "".
//
// A new priority divides the cloud's messages once: those that a route has already queued keep the old priority, and
// the others may overtake them. The test cannot know that point, because rules and routes read with a delay, but it is
// not after the edit. A restore divides them once more if the backup may have another priority. The caller holds mu.
func (st *stream) findDisorder(r *receiver) string {
	var excuses []int // each allows one of the messages up to that number to be overtaken by its successor
	if r.name == "cloud" {
		excuses = slices.Clone(st.priorityChanges)
	}

	if len(excuses) > 0 && excuses[0] <= st.rolledBack {
		excuses = append(excuses, st.rolledBack)
		slices.Sort(excuses)
	}

	order := r.order
	if r.name == "cloud" && st.mayBeLate {
		order = withoutLate(order, st.rolledBack)
	}

	arrival := map[int]int{} // positions in order, by number
	for i, n := range order {
		arrival[n] = i
	}

	arrived := slices.DeleteFunc(slices.Clone(st.acked), func(n int) bool { _, ok := arrival[n]; return !ok })
	for i := 1; i < len(arrived); i++ {
		earlier := arrived[i-1]
		later := arrived[i]
		if arrival[earlier] < arrival[later] {
			continue
		}

		first, _ := slices.BinarySearch(excuses, earlier)
		if first == len(excuses) {
			return fmt.Sprintf("%d arrived after %d; arrivals: %v; changes of priority: %v; restore: %d",
				earlier, later, spansOf(r.order), st.priorityChanges, st.rolledBack)
		}

		excuses = excuses[first+1:]
	}

	return ""
}

// withoutLate removes the messages that a restored store has sent after its original had dropped them and sent newer
// ones. They are in order among themselves, and precede all messages above rolledBack.
func withoutLate(order []int, rolledBack int) (rest []int) {
	var newest, lastLate int
	for _, n := range order {
		if lastLate < n && n < newest && newest <= rolledBack {
			lastLate = n
			continue
		}

		newest = max(newest, n)
		rest = append(rest, n)
	}

	return rest
}

func TestOrderCheckExcusesDroppedMessagesThatARestoreSendsFirst(t *testing.T) {
	for _, c := range []struct {
		name, receiver string
		order          []int
		ok             bool
	}{
		{"late", "cloud", []int{3, 1, 2, 4}, true},
		{"late and out of order", "cloud", []int{3, 2, 1, 4}, false},
		{"after a new message", "cloud", []int{3, 1, 4, 2}, false},
		{"local subscriber", "subscriber", []int{3, 1, 2, 4}, false},
	} {
		st := &stream{acked: []int{1, 2, 3, 4}, rolledBack: 3, mayBeLate: true}
		if disorder := st.findDisorder(&receiver{name: c.receiver, order: c.order}); (disorder == "") != c.ok {
			t.Errorf("%s: got %q, want accepted = %v", c.name, disorder, c.ok)
		}
	}
}

func TestOrderCheckExcusesOneOvertakingForEachPriorityChange(t *testing.T) {
	for _, c := range []struct {
		name, receiver  string
		order           []int
		priorityChanges []int
		rolledBack      int
		ok              bool
	}{
		{"no edit", "cloud", []int{1, 3, 2, 4}, nil, 0, false},
		{"restore alone", "cloud", []int{1, 3, 2, 4}, nil, 4, false},
		{"edit", "cloud", []int{3, 1, 4, 2}, []int{2}, 0, true},
		{"edit while the route lags", "cloud", []int{3, 1, 4, 2}, []int{4}, 0, true},
		{"after the edit", "cloud", []int{1, 3, 2, 4}, []int{1}, 0, false},
		{"twice for one edit", "cloud", []int{2, 1, 4, 3}, []int{4}, 0, false},
		{"edit and restore", "cloud", []int{2, 1, 4, 3}, []int{3}, 4, true},
		{"restore before the edit", "cloud", []int{2, 1, 4, 3}, []int{4}, 2, false},
		{"local subscriber", "subscriber", []int{3, 1, 4, 2}, []int{2}, 0, false},
	} {
		st := &stream{acked: []int{1, 2, 3, 4}, priorityChanges: c.priorityChanges, rolledBack: c.rolledBack}
		if disorder := st.findDisorder(&receiver{name: c.receiver, order: c.order}); (disorder == "") != c.ok {
			t.Errorf("%s: got %q, want accepted = %v", c.name, disorder, c.ok)
		}
	}
}

func (st *stream) count() int {
	st.mu.Lock()
	defer st.mu.Unlock()

	return len(st.acked)
}

func (st *stream) lastAcked() int {
	st.mu.Lock()
	defer st.mu.Unlock()

	return st.acked[len(st.acked)-1]
}

// awaitService connects the absent subscribers, and checks that every stream is served again.
func (b *bystanders) awaitService() {
	s := b.site
	close(b.ending)
	counts := map[*stream]int{}
	for _, st := range b.streams {
		counts[st] = st.count()
	}

	for _, st := range b.streams {
		if !s.eventually(harness.Timeout, func() bool {
			return st.count() > counts[st] || s.exhaustedObjectMemory(st)
		}) {
			s.failf("%s: still not served after the disturbances: %v; health: %v", st.name, st.err(), s.problems())
			break
		}
	}
}

// finish stops the publishers, and checks that all acknowledged messages have arrived in order.
func (b *bystanders) finish() {
	b.stopPublishing()
	b.publishers.Wait()
	var summary []string
	for _, st := range b.streams {
		for _, r := range st.receivers {
			b.checkArrivals(st, r)
		}

		if st.retains && st.count() > 0 {
			b.checkRetained(st)
		}

		summary = append(summary, fmt.Sprint(st.name, " ", st.count()))
	}

	b.site.logf("acknowledged: %s", strings.Join(summary, ", "))
}

// checkRetained checks that the retained value of a stream is not older than its last acknowledged message.
func (b *bystanders) checkRetained(st *stream) {
	s := b.site
	var retained reading
	err := s.withMQTT(s.t.Context(), mqttHost, mqtttest.Packet{UserName: "mqtt", CleanStart: true},
		func(c *mqtttest.Conn) error {
			if err := exchange(c, subscribePacket(st.name, 1)); err != nil {
				return err
			}

			p, err := c.Next()

			return errors.Join(err, json.Unmarshal([]byte(p.Payload), &retained))
		})
	if err != nil || retained.N < st.lastAcked() {
		s.failf("%s: message %d is retained, but %d is acknowledged: %v", st.name, retained.N, st.lastAcked(), err)
	}
}

func (b *bystanders) checkArrivals(st *stream, r *receiver) {
	s := b.site
	var missing []int
	var disorder string
	complete := s.eventually(harness.Timeout, func() bool {
		missing, disorder = st.compare(r)
		if len(missing) > 0 && s.mayLose(st, r) { // only the oldest are dropped; checkLosses accounts for them
			return missing[len(missing)-1] < st.lastAcked()
		}

		return len(missing) == 0 || len(missing) <= s.droppedFromQueue(st, r)
	})
	if !complete {
		s.failf("%s: %d of %d acknowledged messages did not reach the %s, the first is %d: %v; health: %v",
			st.name, len(missing), st.count(), r.name, missing[0], st.err(), s.problems())
	}

	if disorder != "" {
		s.failf("%s: messages reached the %s out of order: %s", st.name, r.name, disorder)
	}
}
