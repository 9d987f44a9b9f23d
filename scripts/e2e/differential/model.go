package main

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"wayside/wire/pulsarpb"
)

// A model is a simple model of one subscription that generates a random scenario. It chooses each
// step from what has been delivered so far. At the end, both brokers must deliver exactly its
// unacknowledged entries, in order.
type model struct {
	rand       *rand.Rand
	pair       *pair
	kind       string
	topic      string
	fewPermits bool // grant few permits; implies no batches and, on Shared, no departures
	entries    []*entry
	consumers  []*consumer
	next       int // number of the latest consumer
}

// entry is the model's state of a published entry.
type entry struct {
	label       string
	key         string
	messages    int
	unacked     uint64 // bit set of unacknowledged messages
	delivered   bool   // delivered at least once
	partlyAcked bool   // has had a batch index acknowledgement
	redelivered bool   // has had a redelivery request
}

// A consumer is a connection with one consumer.
type consumer struct {
	conn conn
	name string
}

const manyPermits = 100_000 // more than any scenario uses

func newModel(seed uint64, run *pair) *model {
	r := rand.New(rand.NewPCG(seed, 20))
	w := &model{rand: r, pair: run, kind: []string{"Exclusive", "Shared", "Key_Shared", "Failover"}[seed%4], topic: "t", fewPermits: r.IntN(3) == 0}
	if w.kind == "Key_Shared" {
		w.fewPermits = false
	}
	if seed%8 == 7 { // on a partition, Failover chooses by index instead of by hash
		w.topic = "t-partition-1"
	}
	run.fold = w.fold
	return w
}

// run generates and runs the steps until the first finding.
func (w *model) run() error {
	steps := []func() error{w.begin, w.join}
	for range operations {
		steps = append(steps, w.operation)
	}
	for _, step := range append(steps, w.end) {
		if err := step(); err != nil {
			return err
		}
		if len(w.pair.findings) > 0 {
			return nil
		}
	}
	return nil
}

// begin creates the topic.
func (w *model) begin() error {
	first := a.producer(1, w.topic, "")
	if base, partition := strings.CutSuffix(w.topic, "-partition-1"); partition {
		first = together(admin("PUT", "/admin/v2/persistent/{ns}/{p}-"+base+"/partitions", "2"), first)
	}
	return w.do(first)
}

// do runs a step on both brokers and records the deliveries.
func (w *model) do(s step) error {
	if err := w.pair.step(&s); err != nil {
		return err
	}
	p := w.pair.pulsar
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range w.entries {
		if p.holders[e.label] != "" {
			e.delivered = true
		}
	}
	return nil
}

// operation runs one randomly chosen operation.
func (w *model) operation() error {
	type weighed struct {
		weight int
		do     func() error
	}
	all := []weighed{{6, w.publish}, {6, w.acknowledge}, {4, w.redeliver}, {2, w.flow}, {2, w.join}, {2, w.leave}, {1, w.seek}, {2, w.ackBatch}, {2, w.cumulative}}
	n := 0
	for _, o := range all {
		n += o.weight
	}
	n = w.rand.IntN(n)
	for _, o := range all {
		if n -= o.weight; n < 0 {
			return o.do()
		}
	}
	return nil
}

// keys returns the message keys, which have distinct hashes.
func keys() []string { return []string{"a", "order-42", "key-1", "b", "c"} }

func (w *model) publish() error {
	var all []step
	for range 1 + w.rand.IntN(4) {
		e := &entry{label: fmt.Sprintf("m%d", len(w.entries)), key: keys()[w.rand.IntN(len(keys()))], messages: 1}
		if w.fewPermits || w.rand.IntN(3) > 0 {
			all = append(all, a.keyed(1, e.key, e.label))
		} else {
			e.messages = 2 + w.rand.IntN(5)
			all = append(all, a.batch(1, e.label, e.messages, "", fmt.Sprintf("partition_key:%q", e.key)))
		}
		e.unacked = 1<<e.messages - 1
		w.entries = append(w.entries, e)
	}
	return w.do(together(all...))
}

// unacked returns the delivered entries that are not fully acknowledged.
func (w *model) unacked() []*entry {
	return slices.DeleteFunc(slices.Clone(w.entries), func(e *entry) bool { return !e.delivered || e.unacked == 0 })
}

// holder returns the connection that last received an entry, or "" if that consumer has left.
func (w *model) holder(on *session, e *entry) conn {
	on.mu.Lock()
	defer on.mu.Unlock()
	name, _, _ := strings.Cut(on.holders[e.label], " ")
	for _, s := range w.consumers {
		if string(s.conn) == name {
			return s.conn
		}
	}
	return ""
}

// onHolder runs a step on the holder of an entry, which may differ between the brokers.
func (w *model) onHolder(e *entry, what func(conn) step) step {
	return step{title: what("holder").title, do: func(on *session) error {
		c := w.holder(on, e)
		if c == "" {
			return nil // the holder has left
		}
		return what(c).do(on)
	}}
}

func (w *model) acknowledge() error {
	all := w.unacked()
	if len(all) == 0 {
		return w.publish()
	}
	e := all[w.rand.IntN(len(all))]
	if w.holder(w.pair.pulsar, e) == "" || w.holder(w.pair.wayside, e) == "" {
		return nil
	}
	e.unacked = 0
	return w.do(w.onHolder(e, func(c conn) step { return c.ack(1, e.label) }))
}

func (w *model) ackBatch() error {
	all := slices.DeleteFunc(w.unacked(), func(e *entry) bool {
		return e.messages == 1 || w.isShared() && e.redelivered // Pulsar 4.0.7 would reset the redelivery count
	})
	if len(all) == 0 {
		return w.acknowledge()
	}
	e := all[w.rand.IntN(len(all))]
	if w.holder(w.pair.pulsar, e) == "" || w.holder(w.pair.wayside, e) == "" {
		return nil
	}
	keep := w.rand.Uint64N(1 << e.messages)
	e.unacked &= keep
	e.partlyAcked = true
	return w.do(w.onHolder(e, func(c conn) step { return c.ackBatch(1, "Individual", e.label, fmt.Sprint(keep)) }))
}

func (w *model) cumulative() error {
	all := w.unacked()
	if w.isShared() || len(all) == 0 {
		return w.acknowledge()
	}
	e := all[w.rand.IntN(len(all))]
	if w.holder(w.pair.pulsar, e) == "" || w.holder(w.pair.wayside, e) == "" {
		return nil
	}
	for _, o := range w.entries {
		o.unacked = 0
		if o == e {
			break
		}
	}
	return w.do(w.onHolder(e, func(c conn) step { return c.cumulative(1, e.label) }))
}

// redeliver requests redelivery of one entry or of all entries of a consumer. On Shared and
// Key_Shared it avoids partly acknowledged entries, whose redelivery count Pulsar 4.0.7 has reset.
func (w *model) redeliver() error {
	all := w.unacked()
	whole := slices.DeleteFunc(slices.Clone(all), func(e *entry) bool { return w.isShared() && e.partlyAcked })
	if len(whole) == 0 {
		return w.publish()
	}
	e := whole[w.rand.IntN(len(whole))]
	if w.holder(w.pair.pulsar, e) == "" || w.holder(w.pair.wayside, e) == "" {
		return nil
	}
	e.redelivered = true
	if w.kind == "Shared" || len(whole) < len(all) || w.rand.IntN(2) == 0 { // a Shared consumer's other entries differ between the brokers
		return w.do(w.onHolder(e, func(c conn) step { return c.redeliver(1, e.label) }))
	}
	for _, o := range all {
		o.redelivered = true
	}
	return w.do(w.onHolder(e, func(c conn) step { return c.redeliver(1, "") }))
}

func (w *model) isShared() bool { return w.kind == "Shared" || w.kind == "Key_Shared" }

func (w *model) flow() error {
	if len(w.consumers) == 0 {
		return w.join()
	}
	return w.do(w.consumers[w.rand.IntN(len(w.consumers))].conn.flow(1, 1+w.rand.IntN(5)))
}

// wait returns the waiting time of a step that may change the active consumer.
func (w *model) wait() time.Duration {
	if w.kind == "Failover" {
		return failoverDelay
	}
	return 0
}

func (w *model) join() error {
	if most := map[string]int{"Exclusive": 1, "Failover": 3, "Shared": 3, "Key_Shared": 3}[w.kind]; len(w.consumers) >= most {
		return w.flow()
	}
	w.next++
	s := &consumer{conn: conn(fmt.Sprintf("c%d", w.next)), name: fmt.Sprintf("n%d", w.rand.IntN(1000))}
	w.consumers = append(w.consumers, s)
	return w.subscribe(s)
}

// subscribe creates a consumer and grants it permits.
func (w *model) subscribe(s *consumer) error {
	permits := manyPermits
	if w.fewPermits {
		permits = w.rand.IntN(6) + 1
	}
	sub := s.conn.subscribe(1, w.topic, "s", w.kind, fmt.Sprintf("consumer_name:%q %s", s.name, earliest))
	if err := w.do(sub.waitFor(w.wait())); err != nil {
		return err
	}
	return w.do(s.conn.flow(1, permits))
}

func (w *model) leave() error {
	if len(w.consumers) == 0 || w.kind == "Shared" && w.fewPermits { // the remaining permits differ between the brokers
		return w.publish()
	}
	i := w.rand.IntN(len(w.consumers))
	s := w.consumers[i]
	w.consumers = slices.Delete(w.consumers, i, i+1)
	if w.rand.IntN(2) == 0 {
		return w.do(together(s.conn.drop(), awaitConsumers(w.topic, len(w.consumers))).waitFor(w.wait()))
	}
	return w.do(s.conn.closeConsumer(1).waitFor(w.wait()))
}

// seek seeks to a random entry and resubscribes the consumers that the broker closes.
func (w *model) seek() error {
	parted := slices.ContainsFunc(w.entries, func(e *entry) bool { return e.partlyAcked }) // ack sets survive a seek on Pulsar 4.0.7
	if len(w.consumers) == 0 || len(w.entries) == 0 || w.kind == "Shared" && w.fewPermits || w.isShared() && parted {
		return w.publish()
	}
	to := w.rand.IntN(len(w.entries))
	s := w.consumers[w.rand.IntN(len(w.consumers))]
	if err := w.do(s.conn.seek(1, "$"+w.entries[to].label)); err != nil {
		return err
	}
	for i, e := range w.entries {
		e.unacked = 0
		if i >= to {
			e.unacked = 1<<e.messages - 1
		}
	}
	away := slices.DeleteFunc(slices.Clone(w.consumers), func(s *consumer) bool { return !w.wasClosed(s) })
	for _, s := range away {
		if err := w.subscribe(s); err != nil {
			return err
		}
	}
	return nil
}

// wasClosed reports whether Pulsar closed a consumer in the last step.
func (w *model) wasClosed(s *consumer) bool {
	for _, line := range w.pair.pulsar.rendered()[string(s.conn)+" "+consumerStream(1)] {
		if strings.HasPrefix(line, pulsarpb.BaseCommand_CLOSE_CONSUMER.String()) {
			return true
		}
	}
	return false
}

// end disconnects all consumers and reads the remaining backlog with a new one.
func (w *model) end() error {
	var all []step
	for _, s := range w.consumers {
		all = append(all, s.conn.drop())
	}
	all = append(all, awaitConsumers(w.topic, 0))
	w.consumers = nil
	w.pair.fold = func(*session) map[string][]string { return nil } // redeliveries depend on the order in which the disconnects are noticed
	if err := w.do(together(all...)); err != nil {
		return err
	}
	w.pair.fold = w.fold
	last := conn("last")
	w.consumers = []*consumer{{conn: last}}
	if err := w.do(last.subscribe(1, w.topic, "s", w.kind, `consumer_name:"last" `+earliest).waitFor(w.wait())); err != nil {
		return err
	}
	if err := w.do(last.flow(1, manyPermits)); err != nil {
		return err
	}
	if err := w.checkBacklog(); err != nil {
		return err
	}
	return w.do(topicStats(w.topic, "subscriptions/s/msgBacklog", "subscriptions/s/unackedMessages"))
}

// checkBacklog compares the final deliveries with the model.
func (w *model) checkBacklog() error {
	var want []string
	for _, e := range w.entries {
		if e.unacked != 0 {
			want = append(want, e.label)
		}
	}
	for _, on := range []*session{w.pair.pulsar, w.pair.wayside} {
		var got []string
		for _, line := range on.rendered()["last "+consumerStream(1)] {
			if label, ok := strings.CutPrefix(line, pulsarpb.BaseCommand_MESSAGE.String()+" "); ok {
				got = append(got, strings.Fields(label)[0])
			}
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("final backlog on %s is %v, the model has %v", on.broker.name, got, want)
		}
	}
	return nil
}

// operations is the length of a random scenario.
const operations = 30

// runRandom runs one random scenario per seed.
func (t *runner) runRandom() error {
	if t.only != "*" && t.only != "random" {
		return nil
	}
	before := t.failures
	t.forEach(t.random, func(i int) { t.runSeed(t.seed + uint64(i)) })
	fmt.Printf("%d random scenarios run, seeds %d to %d, %d failed\n", t.random, t.seed, t.seed+uint64(t.random)-1, t.failures-before)
	if t.failures > before {
		return fmt.Errorf("%d random scenarios failed", t.failures-before)
	}
	return nil
}

func (t *runner) runSeed(seed uint64) {
	if t.self && seed%8 == 3 || t.quick && seed%4 == 3 {
		return // Failover is slow, and its choice of consumer depends on the topic name
	}
	p := &scenario{name: fmt.Sprintf("random-%d", seed)}
	pulsar, wayside := t.sessions(p.name, "")
	run := &pair{scenario: p, pulsar: pulsar, wayside: wayside, latency: &t.latency}
	err := newModel(seed, run).run()
	pulsar.close()
	wayside.close()
	t.mu.Lock()
	defer t.mu.Unlock()
	failed := err != nil
	if failed {
		fmt.Printf("%s: %v\n", p.name, err)
	}
	t.report(p, run, &failed)
	if failed {
		t.failures++
		fmt.Printf("%s, step by step:\n%s\n", p.name, titles(run.pulsar))
		if t.verbose {
			fmt.Printf("--- %s on pulsar\n%s\n--- %s on wayside\n%s\n", p.name, pulsar.transcript(), p.name, wayside.transcript())
		}
	}
}

// titles returns the steps in a session's transcript.
func titles(w *session) string {
	var all []string
	for _, line := range strings.Split(w.transcript(), "\n") {
		if strings.HasPrefix(line, "-- ") {
			all = append(all, "  "+line)
		}
	}
	return strings.Join(all, "\n")
}

// fold returns the events of a step that must be equal. Deliveries are compared by consumer for
// Exclusive and Failover, and by consumer and key for Key_Shared. For Shared, only the set of
// unacknowledged entries is compared.
func (w *model) fold(on *session) map[string][]string {
	all := map[string][]string{}
	for stream, lines := range on.rendered() {
		if strings.HasSuffix(stream, "handshake") {
			continue
		}
		for _, line := range lines {
			key := stream
			label, isMessage := strings.CutPrefix(line, pulsarpb.BaseCommand_MESSAGE.String()+" ")
			switch {
			case strings.HasPrefix(line, pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE.String()), isMessage && w.kind == "Shared":
				continue
			case w.kind == "Shared":
				key, line = "all consumers", idFields().ReplaceAllString(line, "")
			case w.kind == "Key_Shared" && isMessage:
				key += " key " + w.key(strings.Fields(label)[0])
			}
			all[key] = append(all[key], line)
		}
	}
	if w.kind == "Shared" {
		slices.Sort(all["all consumers"])
		all["held"] = w.unackedCounts(on)
	}
	return all
}

// idFields matches the fields that depend on which consumer received an entry.
func idFields() *regexp.Regexp { return regexp.MustCompile(`(request_id|consumer_id):\d+ ?`) }

func (w *model) key(label string) string {
	for _, e := range w.entries {
		if e.label == label {
			return e.key
		}
	}
	return "unknown"
}

// unackedCounts lists the unacknowledged entries of connected consumers with their redelivery
// counts.
func (w *model) unackedCounts(on *session) []string {
	var all []string
	for _, e := range w.entries {
		if e.unacked != 0 && w.holder(on, e) != "" {
			on.mu.Lock()
			all = append(all, fmt.Sprintf("%s count %d", e.label, on.counts[e.label]))
			on.mu.Unlock()
		}
	}
	return all
}
