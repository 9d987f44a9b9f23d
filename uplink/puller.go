package uplink

import (
	"errors"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge"
)

// puller brings one cloud topic down. It has one goroutine, whose all fields without a
// remark are: it takes a message, hands it to the local topic without waiting for the
// disk, and acknowledges it in the cloud when it is durable here. Whatever goes wrong ends
// the intake; the cloud then gives again all that was not acknowledged.
type puller struct {
	up      *Uplink
	d       *downlink
	land    landing
	schemas intakeSchemas
	back    pauses
	ration  ration
	known   int // partitions of the cloud topic when last asked
	mean    int // bytes of a message, of late
	flying  int // handed over and unanswered

	wake chan struct{} // capacity one

	mu      sync.Mutex
	answers []landedAnswer // guarded by mu
	report  DownlinkStatus // guarded by mu
}

// landedAnswer is the end of a publish.
type landedAnswer struct {
	in        *intake
	id        pulsar.MessageID
	bytes     int
	parked    string
	duplicate bool
	err       error
}

func newPuller(u *Uplink, d *downlink) *puller {
	r := &puller{up: u, d: d, wake: make(chan struct{}, 1), back: pauses{min: u.o.BackoffMin}}
	r.ration = ration{limit: u.o.ReconnectsPerMinute, span: u.o.ReconnectSpan}
	r.land = landing{up: u, d: d, most: openProducers}
	r.schemas = intakeSchemas{up: u, d: d}
	r.report = DownlinkStatus{From: d.from.String(), To: d.to.String(), Subscription: d.Subscription, State: Connecting, Since: u.o.Clock()}
	return r
}

// run tries until the uplink stops.
func (r *puller) run() {
	defer r.land.leave()
	for !r.up.ending() {
		in, pause, changed := r.open()
		if in != nil {
			pause, changed = r.pump(in), nil
			in.close(r.up.wg)
			in.awaitClose(r.up.o.OperationTimeout)
			r.land.leave()
		}
		if pause <= 0 && changed == nil {
			continue
		}
		t := time.NewTimer(pause)
		select {
		case <-t.C:
		case <-changed:
		case <-r.up.run.Done():
		}
		t.Stop()
	}
}

// wait says why the puller waits, and for how long.
func (r *puller) wait(state State, reason string, most time.Duration) time.Duration {
	now := time.Now()
	pause := max(r.back.next(most), r.ration.pause(now, r.up.o.BackoffMax))
	r.set(state, reason, now.Add(pause))
	return pause
}

// open looks first whether there is room here: what cannot be kept is not asked for.
func (r *puller) open() (in *intake, pause time.Duration, changed <-chan struct{}) {
	if err := r.land.open(r.up.run); err != nil {
		r.land.leave()
		return nil, r.wait(Waiting, "on "+r.d.to.String()+": "+err.Error(), r.up.o.BackoffMax), nil
	}
	if why := r.up.timeless(); why != "" {
		return nil, r.wait(Waiting, why, r.up.o.BackoffMax), nil
	}
	gate := r.up.link.gate
	ok, pause, changed := gate.enter(time.Now())
	if !ok {
		if reason, refused, until := gate.trouble(); reason != "" {
			r.set(map[bool]State{false: BackingOff, true: Refused}[refused], reason, until)
		}
		return nil, max(pause, time.Millisecond), changed
	}
	since := time.Now()
	in, err := openIntake(r.up.link, r.d, r.queue(), r.known)
	if err != nil {
		r.ration.spend(since)
		state, reason, most := r.up.link.openFailed(err, since, time.Now())
		if most == 0 { // the gate alone decides
			r.set(state, downWords(reason), time.Time{})
			return nil, time.Millisecond, nil
		}
		return nil, r.wait(state, downWords(reason), most), nil
	}
	gate.passed()
	r.known = max(r.known, in.partitions)
	r.land.most = openProducers + 2*in.partitions
	r.set(Connected, "", time.Time{})
	return in, 0, nil
}

// queue is how many messages the client may have ahead: as many as fit the window.
func (r *puller) queue() int {
	if r.mean == 0 {
		return firstQueue
	}
	return min(max(r.up.o.downBytes()/r.mean, leastQueue), max(r.up.o.downMessages(), leastQueue))
}

// discovery is how often a topic with partitions is asked for more of them.
const discovery = 5 * time.Minute

// pump takes messages until something ends the intake, and returns the pause before the
// next one.
func (r *puller) pump(in *intake) time.Duration {
	r.flying = 0
	stop, turned, drain := r.up.run.Done(), r.up.barTurns(), r.up.link.bar.Load() != nil
	look := time.NewTicker(discovery)
	defer look.Stop()
	for {
		messages := in.messages
		if r.flying >= r.up.o.downMessages() || drain {
			messages = nil
		}
		select {
		case m := <-messages:
			if err := r.take(in, m.Message); err != nil {
				return r.fail(in, err)
			}
			if in.taken >= firstQueue && !near(in.queue, r.queue()) {
				drain = true // again, with another queue
			}
		case <-r.wake:
			if err := r.settle(in); err != nil {
				return r.fail(in, err)
			}
		case <-in.lost:
			return r.lost(in)
		case <-look.C:
			if in.partitions > 0 {
				if parts, err := in.client.TopicPartitions(r.d.from.String()); err == nil && len(parts) != in.partitions {
					drain = true
				}
			}
		case <-stop:
			stop, drain = nil, true
		case <-turned: // the link is barred
			turned, drain = nil, true
		case <-r.up.cut:
			return 0
		}
		if drain && r.flying == 0 {
			return 0
		}
	}
}

// lost counts a connection that ended against the link, unless it was of use.
func (r *puller) lost(in *intake) time.Duration {
	now, link := time.Now(), r.up.link
	reason, _ := link.hintSince(in.opened)
	if reason == "" {
		reason = "the connection has ended"
	}
	if now.Sub(in.opened) > r.up.o.ReconnectSpan {
		r.back.reset()
	}
	if link.gate.quietSince(in.opened) {
		link.gate.failed(now, in.opened, false, reason)
	}
	r.ration.spend(now)
	r.count(func(s *DownlinkStatus) { s.Reconnects++ })
	return r.wait(BackingOff, reason, r.up.o.BackoffMax)
}

// fail ends an intake for something here: the disk, a quota, the topic.
func (r *puller) fail(in *intake, err error) time.Duration {
	r.count(func(s *DownlinkStatus) { s.Reconnects++ })
	if errors.Is(err, errFromCloud) {
		r.up.link.gate.left()
		return r.wait(BackingOff, err.Error(), r.up.o.BackoffMax)
	}
	return r.wait(Waiting, "on "+r.d.to.String()+": "+err.Error(), r.up.o.BackoffMax)
}

// take deals with one message.
func (r *puller) take(in *intake, m pulsar.Message) error {
	in.taken++
	size := len(m.Payload()) + perMessage
	r.mean += (size - r.mean) / min(in.taken, 64)
	if isOwn(r.up.o.EdgeID, m.ProducerName()) {
		r.count(func(s *DownlinkStatus) { s.Own++ })
		return r.acknowledge(in, m.ID())
	}
	schema, parked, err := r.schemas.local(m)
	if err != nil {
		return err
	}
	id := m.ID()
	return r.hand(in, m, schema, landedAnswer{in: in, id: id, bytes: size, parked: parked})
}

// hand publishes, and has the answer come to the puller's goroutine.
func (r *puller) hand(in *intake, m pulsar.Message, schema []byte, a landedAnswer) error {
	r.flying++
	return r.land.publish(r.up.run, m, schema, a.parked, func(receipt edge.Receipt, err error) {
		a.duplicate, a.err = receipt.Duplicate, err
		r.mu.Lock()
		r.answers = append(r.answers, a)
		r.mu.Unlock()
		select {
		case r.wake <- struct{}{}:
		default:
		}
	})
}

// settle acknowledges what is durable.
func (r *puller) settle(in *intake) error {
	r.mu.Lock()
	answers := r.answers
	r.answers = nil
	r.mu.Unlock()
	for _, a := range answers {
		switch {
		case a.in != in && a.err == nil:
			r.landed(&a) // and comes again, as a duplicate
			continue
		case a.in != in:
			continue
		case a.err != nil:
			return a.err
		}
		r.flying--
		if err := r.acknowledge(in, a.id); err != nil {
			return err
		}
		r.back.reset()
		r.up.link.gate.received(time.Now())
		r.landed(&a)
	}
	return nil
}

// acknowledge never waits for the cloud. What is lost on the way comes again, and is known
// here then.
func (r *puller) acknowledge(in *intake, id pulsar.MessageID) error {
	if err := in.c.AckID(id); err != nil {
		return errors.Join(errFromCloud, err)
	}
	return nil
}

// errFromCloud marks what went wrong on the other side.
var errFromCloud = errors.New("the cloud topic cannot be read on")
