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
	m := &model{
		rand:       r,
		pair:       run,
		kind:       []string{"Exclusive", "Shared", "Key_Shared", "Failover"}[seed%4],
		topic:      "t",
		fewPermits: r.IntN(3) == 0,
	}
	if m.kind == "Key_Shared" {
		m.fewPermits = false
	}

	if seed%8 == 7 { // on a partition, Failover chooses by index instead of by hash
		m.topic = "t-partition-1"
	}

	run.fold = m.fold

	return m
}

// run generates and runs the steps until the first finding.
func (m *model) run() error {
	steps := []func() error{m.begin, m.join}
	for range randomScenarioLength {
		steps = append(steps, m.operation)
	}

	for _, step := range append(steps, m.end) {
		if err := step(); err != nil {
			return err
		}

		if len(m.pair.findings) > 0 {
			return nil
		}
	}

	return nil
}

// begin creates the topic.
func (m *model) begin() error {
	first := a.producer(1, m.topic, "")
	if base, partition := strings.CutSuffix(m.topic, "-partition-1"); partition {
		first = together(admin("PUT", "/admin/v2/persistent/{ns}/{p}-"+base+"/partitions", "2"), first)
	}

	return m.do(first)
}

// do runs a step on both brokers and records the deliveries.
func (m *model) do(s step) error {
	if err := m.pair.step(&s); err != nil {
		return err
	}

	p := m.pair.pulsar
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, e := range m.entries {
		if p.holders[e.label] != "" {
			e.delivered = true
		}
	}

	return nil
}

// operation runs one randomly chosen operation.
func (m *model) operation() error {
	type weighted struct {
		weight int
		do     func() error
	}
	all := []weighted{
		{6, m.publish},
		{6, m.acknowledge},
		{4, m.redeliver},
		{2, m.flow},
		{2, m.join},
		{2, m.leave},
		{1, m.seek},
		{2, m.ackBatch},
		{2, m.cumulative},
	}
	n := 0
	for _, o := range all {
		n += o.weight
	}

	n = m.rand.IntN(n)
	for _, o := range all {
		if n -= o.weight; n < 0 {
			return o.do()
		}
	}

	return nil
}

// keys returns the message keys, which have distinct hashes.
func keys() []string { return []string{"a", "order-42", "key-1", "b", "c"} }

func (m *model) publish() error {
	var all []step
	for range 1 + m.rand.IntN(4) {
		e := &entry{label: fmt.Sprintf("m%d", len(m.entries)), key: keys()[m.rand.IntN(len(keys()))], messages: 1}
		if m.fewPermits || m.rand.IntN(3) > 0 {
			all = append(all, a.keyed(1, e.key, e.label))
		} else {
			e.messages = 2 + m.rand.IntN(5)
			all = append(all, a.batch(1, e.label, e.messages, "", fmt.Sprintf("partition_key:%q", e.key)))
		}

		e.unacked = 1<<e.messages - 1
		m.entries = append(m.entries, e)
	}

	return m.do(together(all...))
}

// unacked returns the delivered entries that are not fully acknowledged.
func (m *model) unacked() []*entry {
	return slices.DeleteFunc(slices.Clone(m.entries), func(e *entry) bool { return !e.delivered || e.unacked == 0 })
}

// holder returns the connection that last received an entry, or "" if that consumer has left.
func (m *model) holder(sess *session, e *entry) conn {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	name, _, _ := strings.Cut(sess.holders[e.label], " ")
	for _, c := range m.consumers {
		if string(c.conn) == name {
			return c.conn
		}
	}

	return ""
}

// onHolder runs a step on the holder of an entry, which may differ between the brokers.
func (m *model) onHolder(e *entry, makeStep func(conn) step) step {
	return step{title: makeStep("holder").title, do: func(sess *session) error {
		c := m.holder(sess, e)
		if c == "" {
			return nil // the holder has left
		}

		return makeStep(c).do(sess)
	}}
}

func (m *model) acknowledge() error {
	all := m.unacked()
	if len(all) == 0 {
		return m.publish()
	}

	e := all[m.rand.IntN(len(all))]
	if m.holder(m.pair.pulsar, e) == "" || m.holder(m.pair.wayside, e) == "" {
		return nil
	}

	e.unacked = 0

	return m.do(m.onHolder(e, func(c conn) step { return c.ack(1, e.label) }))
}

func (m *model) ackBatch() error {
	all := slices.DeleteFunc(m.unacked(), func(e *entry) bool {
		return e.messages == 1 || (m.isShared() && e.redelivered) // Pulsar 4.0.7 would reset the redelivery count
	})
	if len(all) == 0 {
		return m.acknowledge()
	}

	e := all[m.rand.IntN(len(all))]
	if m.holder(m.pair.pulsar, e) == "" || m.holder(m.pair.wayside, e) == "" {
		return nil
	}

	keep := m.rand.Uint64N(1 << e.messages)
	e.unacked &= keep
	e.partlyAcked = true

	return m.do(m.onHolder(e, func(c conn) step { return c.ackBatch(1, "Individual", e.label, fmt.Sprint(keep)) }))
}

func (m *model) cumulative() error {
	all := m.unacked()
	if m.isShared() || len(all) == 0 {
		return m.acknowledge()
	}

	e := all[m.rand.IntN(len(all))]
	if m.holder(m.pair.pulsar, e) == "" || m.holder(m.pair.wayside, e) == "" {
		return nil
	}

	for _, o := range m.entries {
		o.unacked = 0
		if o == e {
			break
		}
	}

	return m.do(m.onHolder(e, func(c conn) step { return c.cumulative(1, e.label) }))
}

// redeliver requests redelivery of one entry or of all entries of a consumer. On Shared and
// Key_Shared it avoids partly acknowledged entries, whose redelivery count Pulsar 4.0.7 has reset.
func (m *model) redeliver() error {
	all := m.unacked()
	whole := slices.DeleteFunc(slices.Clone(all), func(e *entry) bool { return m.isShared() && e.partlyAcked })
	if len(whole) == 0 {
		return m.publish()
	}

	e := whole[m.rand.IntN(len(whole))]
	if m.holder(m.pair.pulsar, e) == "" || m.holder(m.pair.wayside, e) == "" {
		return nil
	}

	e.redelivered = true
	if m.kind == "Shared" || len(whole) < len(all) || m.rand.IntN(2) == 0 {
		// a Shared consumer's other entries differ between the brokers
		return m.do(m.onHolder(e, func(c conn) step { return c.redeliver(1, e.label) }))
	}

	for _, o := range all {
		o.redelivered = true
	}

	return m.do(m.onHolder(e, func(c conn) step { return c.redeliver(1, "") }))
}

func (m *model) isShared() bool { return m.kind == "Shared" || m.kind == "Key_Shared" }

func (m *model) flow() error {
	if len(m.consumers) == 0 {
		return m.join()
	}

	return m.do(m.consumers[m.rand.IntN(len(m.consumers))].conn.flow(1, 1+m.rand.IntN(5)))
}

// wait returns the waiting time of a step that may change the active consumer.
func (m *model) wait() time.Duration {
	if m.kind == "Failover" {
		return failoverDelay
	}

	return 0
}

func (m *model) join() error {
	limit := map[string]int{"Exclusive": 1, "Failover": 3, "Shared": 3, "Key_Shared": 3}[m.kind]
	if len(m.consumers) >= limit {
		return m.flow()
	}

	m.next++
	c := &consumer{conn: conn(fmt.Sprintf("c%d", m.next)), name: fmt.Sprintf("n%d", m.rand.IntN(1000))}
	m.consumers = append(m.consumers, c)

	return m.subscribe(c)
}

// subscribe creates a consumer and grants it permits.
func (m *model) subscribe(c *consumer) error {
	permits := manyPermits
	if m.fewPermits {
		permits = m.rand.IntN(6) + 1
	}

	sub := c.conn.subscribe(1, m.topic, "s", m.kind, fmt.Sprintf("consumer_name:%q %s", c.name, earliest))
	if err := m.do(sub.waitFor(m.wait())); err != nil {
		return err
	}

	return m.do(c.conn.flow(1, permits))
}

func (m *model) leave() error {
	if len(m.consumers) == 0 || (m.kind == "Shared" && m.fewPermits) {
		// the remaining permits differ between the brokers
		return m.publish()
	}

	i := m.rand.IntN(len(m.consumers))
	c := m.consumers[i]
	m.consumers = slices.Delete(m.consumers, i, i+1)
	if m.rand.IntN(2) == 0 {
		return m.do(together(c.conn.drop(), awaitConsumers(m.topic, len(m.consumers))).waitFor(m.wait()))
	}

	return m.do(c.conn.closeConsumer(1).waitFor(m.wait()))
}

// seek seeks to a random entry and resubscribes the consumers that the broker closes.
func (m *model) seek() error {
	// ack sets survive a seek on Pulsar 4.0.7
	anyPartlyAcked := slices.ContainsFunc(m.entries, func(e *entry) bool { return e.partlyAcked })
	keepsAckSets := m.isShared() && anyPartlyAcked
	isSharedWithFewPermits := m.kind == "Shared" && m.fewPermits
	canSeek := len(m.consumers) > 0 && len(m.entries) > 0
	if !canSeek || isSharedWithFewPermits || keepsAckSets {
		return m.publish()
	}

	to := m.rand.IntN(len(m.entries))
	seeker := m.consumers[m.rand.IntN(len(m.consumers))]
	if err := m.do(seeker.conn.seek(1, "$"+m.entries[to].label)); err != nil {
		return err
	}

	for i, e := range m.entries {
		e.unacked = 0
		if i >= to {
			e.unacked = 1<<e.messages - 1
		}
	}

	if m.kind == "Shared" { // the seek has closed all consumers, whose entries differed between the brokers
		m.pair.pulsar.forgetHolders()
		m.pair.wayside.forgetHolders()
	}

	closed := slices.DeleteFunc(slices.Clone(m.consumers), func(c *consumer) bool { return !m.wasClosed(c) })
	for _, c := range closed {
		if err := m.subscribe(c); err != nil {
			return err
		}
	}

	return nil
}

// wasClosed reports whether Pulsar closed a consumer in the last step.
func (m *model) wasClosed(c *consumer) bool {
	for _, line := range m.pair.pulsar.rendered()[string(c.conn)+" "+consumerStream(1)] {
		if strings.HasPrefix(line, pulsarpb.BaseCommand_CLOSE_CONSUMER.String()) {
			return true
		}
	}

	return false
}

// end disconnects all consumers and reads the remaining backlog with a new one.
func (m *model) end() error {
	var all []step
	for _, c := range m.consumers {
		all = append(all, c.conn.drop())
	}

	all = append(all, awaitConsumers(m.topic, 0))
	m.consumers = nil
	// redeliveries depend on the order in which the disconnects are noticed
	m.pair.fold = func(*session) map[string][]string { return nil }
	if err := m.do(together(all...)); err != nil {
		return err
	}

	m.pair.fold = m.fold
	last := conn("last")
	m.consumers = []*consumer{{conn: last}}
	err := m.do(last.subscribe(1, m.topic, "s", m.kind, `consumer_name:"last" `+earliest).waitFor(m.wait()))
	if err != nil {
		return err
	}

	if err := m.do(last.flow(1, manyPermits)); err != nil {
		return err
	}

	if err := m.checkBacklog(); err != nil {
		return err
	}

	return m.do(topicStats(m.topic, "subscriptions/s/msgBacklog", "subscriptions/s/unackedMessages"))
}

// checkBacklog compares the final deliveries with the model.
func (m *model) checkBacklog() error {
	var want []string
	for _, e := range m.entries {
		if e.unacked != 0 {
			want = append(want, e.label)
		}
	}

	for _, sess := range []*session{m.pair.pulsar, m.pair.wayside} {
		var got []string
		for _, line := range sess.rendered()["last "+consumerStream(1)] {
			if label, ok := strings.CutPrefix(line, pulsarpb.BaseCommand_MESSAGE.String()+" "); ok {
				got = append(got, strings.Fields(label)[0])
			}
		}

		if !slices.Equal(got, want) {
			return fmt.Errorf("final backlog on %s is %v, the model has %v", sess.broker.name, got, want)
		}
	}

	return nil
}

// randomScenarioLength is the length of a random scenario.
const randomScenarioLength = 30

// runRandom runs one random scenario per seed.
func (rn *runner) runRandom() error {
	if rn.only != "*" && rn.only != "random" {
		return nil
	}

	before := rn.failures
	rn.forEach(rn.random, func(i int) { rn.runSeed(rn.seed + uint64(i)) })
	fmt.Printf("%d random scenarios run, seeds %d to %d, %d failed\n",
		rn.random, rn.seed, rn.seed+uint64(rn.random)-1, rn.failures-before)
	if rn.failures > before {
		return fmt.Errorf("%d random scenarios failed", rn.failures-before)
	}

	return nil
}

func (rn *runner) runSeed(seed uint64) {
	skipsInSelfTest := rn.self && seed%8 == 3
	skipsInQuickRun := rn.quick && seed%4 == 3
	if skipsInSelfTest || skipsInQuickRun {
		return // Failover is slow, and its choice of consumer depends on the topic name
	}

	sc := &scenario{name: fmt.Sprintf("random-%d", seed)}
	pulsar, wayside := rn.sessions(sc.name, "")
	run := &pair{scenario: sc, pulsar: pulsar, wayside: wayside, latency: &rn.latency}
	err := newModel(seed, run).run()
	pulsar.close()
	wayside.close()
	rn.mu.Lock()
	defer rn.mu.Unlock()

	failed := err != nil
	if failed {
		fmt.Printf("%s: %v\n", sc.name, err)
	}

	rn.report(sc, run, &failed)
	if failed {
		rn.failures++
		fmt.Printf("%s, step by step:\n%s\n", sc.name, titles(run.pulsar))
		if rn.verbose {
			fmt.Printf("--- %s on pulsar\n%s\n--- %s on wayside\n%s\n", sc.name, pulsar.transcript(), sc.name,
				wayside.transcript())
		}
	}
}

// titles returns the steps in a session's transcript.
func titles(sess *session) string {
	var all []string
	for _, line := range strings.Split(sess.transcript(), "\n") {
		if strings.HasPrefix(line, "-- ") {
			all = append(all, "  "+line)
		}
	}

	return strings.Join(all, "\n")
}

// fold returns the events of a step that must be equal. Deliveries are compared by consumer for
// Exclusive and Failover, and by consumer and key for Key_Shared. For Shared, only the set of
// unacknowledged entries is compared.
func (m *model) fold(sess *session) map[string][]string {
	all := map[string][]string{}
	for stream, lines := range sess.rendered() {
		if strings.HasSuffix(stream, "handshake") {
			continue
		}

		for _, line := range lines {
			key := stream
			label, isMessage := strings.CutPrefix(line, pulsarpb.BaseCommand_MESSAGE.String()+" ")
			switch {
			case strings.HasPrefix(line, pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE.String()), isMessage &&
				m.kind == "Shared":
				continue
			case m.kind == "Shared":
				key = "all consumers"
				line = idFields().ReplaceAllString(line, "")
			case m.kind == "Key_Shared" && isMessage:
				key += " key " + m.key(strings.Fields(label)[0])
			}

			all[key] = append(all[key], line)
		}
	}

	if m.kind == "Shared" {
		slices.Sort(all["all consumers"])
		all["held"] = m.unackedCounts(sess)
	}

	return all
}

// idFields matches the fields that depend on which consumer received an entry.
func idFields() *regexp.Regexp { return regexp.MustCompile(`(request_id|consumer_id):\d+ ?`) }

func (m *model) key(label string) string {
	for _, e := range m.entries {
		if e.label == label {
			return e.key
		}
	}

	return "unknown"
}

// unackedCounts lists the unacknowledged entries of connected consumers with their redelivery
// counts.
func (m *model) unackedCounts(sess *session) []string {
	var all []string
	for _, e := range m.entries {
		if e.unacked != 0 && m.holder(sess, e) != "" {
			sess.mu.Lock()
			all = append(all, fmt.Sprintf("%s count %d", e.label, sess.counts[e.label]))
			sess.mu.Unlock()
		}
	}

	return all
}
