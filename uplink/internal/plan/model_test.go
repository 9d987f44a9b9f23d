package plan

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
)

// This file runs the planner against a model of the official client and of a deduplicating cloud,
// under random link cuts, crashes, changes of limits and of linger, a quota that drops the oldest messages, and
// a cloud that forgets its producers. modelFaults adds refused sends. The invariants are:
//
//  1. Every message is in the cloud, dead-lettered, or named in a gap.
//  2. Messages are there once and in index order, or the plan counts the exception.
//  3. No receipt is taken for a conflict of producer names.
//  4. The client never sends a batch with other bounds than were synced.

// modelFaults selects optional behavior of the cloud.
type modelFaults struct {
	refuses    bool // any send may be refused, and the error may be lost
	unreadable bool // read-backs may be denied, or find the oldest entries deleted
	noDedup    bool
	maxBytes   int // larger sends are refused; 0 for no limit
	sharing    modelSharing
}

// modelSharing says whether the route is shared.
type modelSharing int

const (
	neverShared modelSharing = iota
	alwaysShared
	sometimesShared // any start may switch it
)

// modelMessage is a message of the local topic.
type modelMessage struct {
	item
	entry  int  // index of its entry
	poison bool // the client rejects any send that contains it
}

type modelWorld struct {
	modelFaults
	faulty      bool // faults are being injected
	refusals    int
	rng         *rand.Rand
	messages    []modelMessage
	entries     [][2]int // first and one past the last message of each
	cloud       modelCloud
	deadLetters []uint64

	disk      []byte // the durable plan
	mark      int    // entries acknowledged in the durable cursor
	planless  bool   // discard segments on restart, which verify must detect
	conflicts int

	p                   *planner
	client              *modelClient
	next                int // entry to deliver next
	first               bool
	acked               int // entries committed
	deadLettering       bool
	save                []byte // the plan being saved
	saveAck             int
	crashes             int
	dedupResets         int64           // times that the cloud lost its deduplication state; serves as the clock for LastContact
	readBacks           int             // number of read-backs
	missing             map[uint64]bool // named by a gap
	throttled           bool            // Admit sometimes refuses, and the cloud keeps its deduplication state
	shortBatches        int             // batches that were sent with fewer messages than the producer's batch size
	starts, sharedSends int
	switches            int // starts in another mode with open segments
	gathered            int // batches of a whole window without ShortBatches
	lingerBelow         int // with ShortBatches: later entries linger
}

func newModelWorld(seed uint64, n int, planless bool) *modelWorld {
	w := &modelWorld{rng: rand.New(rand.NewPCG(seed, 7)), planless: planless, cloud: modelCloud{highest: map[string]int64{}}, missing: map[uint64]bool{}}
	for len(w.messages) < n {
		count := 1
		if w.rng.IntN(3) == 0 {
			count += w.rng.IntN(12)
		}
		from := len(w.messages)
		group := ""
		if w.rng.IntN(6) == 0 {
			group = fmt.Sprint(w.rng.IntN(2))
		}
		for range count {
			i := uint64(len(w.messages))
			m := modelMessage{item: item{First: i, Last: i, Size: 1 + w.rng.IntN(20), BatchKey: group, BatchOfOne: group != ""}, entry: len(w.entries)}
			switch w.rng.IntN(60) {
			case 0:
				m.Unbatchable = true
			case 1:
				m.poison = true
			case 2:
				m.DeadLetter = "encrypted"
			}
			w.messages = append(w.messages, m)
		}
		w.entries = append(w.entries, [2]int{from, len(w.messages)})
	}
	w.start()
	return w
}

// start simulates a process start, with random limits.
func (w *modelWorld) start() {
	w.p = &planner{
		Admit: func(int, int) bool { return !w.throttled || w.rng.IntN(8) > 0 },
		Limits: Limits{
			batchMessages: 2 + w.rng.IntN(9), batchBytes: 20 + w.rng.IntN(80), maxBatchBytes: 120, minGathered: 2 + w.rng.IntN(4),
			MaxSingles: 1 + w.rng.IntN(12), maxInFlight: 10 + w.rng.IntN(30), watermarkStep: uint64(1 + w.rng.IntN(25)),
		},
		ProducerName: func(epoch uint64) string { return fmt.Sprintf("edge:%d", epoch) },
	}
	w.p.ShortBatches = w.rng.IntN(2) == 0 // linger may be set or removed at any start
	stored, err := Decode(w.disk)
	if err != nil {
		panic(err)
	}
	if w.planless {
		stored.segments = nil
	}
	w.starts++
	if run := w.starts; w.sharing == alwaysShared || w.sharing == sometimesShared && w.rng.IntN(2) == 0 {
		w.p.SharedName = func(epoch uint64) string { return fmt.Sprintf("edge~%d:%d", run, epoch) }
	}
	if len(stored.segments) > 0 && stored.segments[0].producer.Shared != (w.p.SharedName != nil) {
		w.switches++
	}
	w.p.Load(stored, "edge", "cloud")
	w.client, w.save, w.first, w.deadLettering = nil, nil, true, false
	w.next, w.acked = w.mark, w.mark
	for i := stored.Next; w.mark < len(w.entries) && i < uint64(w.entries[w.mark][0]); i++ {
		w.missing[i] = true // dropped, and the process that had read them has crashed
	}
}

// dropOldest advances the durable cursor, as a quota does. Messages already in the window may still
// be sent.
func (w *modelWorld) dropOldest() {
	w.sync()
	to := min(w.mark+w.rng.IntN(12), len(w.entries)-1)
	for ; w.next < to; w.next++ {
		for i := w.entries[w.next][0]; i < w.entries[w.next][1]; i++ {
			w.missing[uint64(i)] = true
		}
	}
	w.mark = max(w.mark, to)
}

func (w *modelWorld) deliver() {
	if w.next == len(w.entries) || w.p.Window.Bytes > 300 && !w.p.Starved {
		return
	}
	if w.p.ShortBatches && w.next >= w.lingerBelow {
		if w.rng.IntN(8) == 0 { // the linger time ends
			w.lingerBelow = w.next + 1 + w.rng.IntN(6)
		}
		return
	}
	e := w.entries[w.next]
	w.next++
	if w.first {
		w.first = false
		if w.p.Begin(uint64(e[0]), uint64(e[1]-1)) {
			panic("Begin reported that the cursor moved back")
		}
	}
	for i := e[0]; i < e[1]; i++ {
		if uint64(i) >= w.p.Plan.Next {
			w.p.Window.Add(&w.messages[i].item)
		}
	}
}

// act carries out the planner's next step.
func (w *modelWorld) act() {
	timedOut := w.p.AwaitingTail && w.rng.IntN(8) == 0
	w.p.MoreExpected = w.next < w.lingerBelow && !timedOut
	w.p.CaughtUp = w.next/8%4 != 0 // the entries arrive in bursts
	s := w.p.Next()
	switch s.Action {
	case ActionOpen:
		w.client = &modelClient{spec: s.Producer}
		w.p.OnOpened(s.Producer, w.cloud.highestOf(s.Producer.Name), w.p.Plan.LastContact.Up != w.dedupResets*1000)
		if w.p.Recovery.NameTaken() {
			w.conflicts++
		}
		if !w.p.Recovery.Needed {
			w.p.Plan.LastContact.Up = w.dedupResets * 1000
		}
	case ActionReadBack:
		if w.client.spec.Shared {
			panic("a shared producer reads back")
		}
		w.client.query = w.p.Recovery.Query()
	case ActionSave:
		w.save, w.saveAck = w.p.Plan.Encode(), w.acked
	case ActionSend:
		w.send(s)
	case ActionFlush:
		w.client.flushPending = true
	case ActionDeadLetter:
		w.deadLettering = true
	case ActionCommit:
		w.commit()
	}
}

// readBack answers the pending query with the real scan.
func (w *modelWorld) readBack() {
	s := &Scan{ReadBackQuery: w.client.query, found: map[uint64]FoundMessage{}}
	w.client.query = nil
	w.readBacks++
	from, err := max(int(s.Start.Entry)-1, 0), error(nil)
	if w.unreadable && w.rng.IntN(2) == 0 {
		if from += w.rng.IntN(6); w.rng.IntN(2) == 0 {
			from, err = len(w.cloud.entries), ErrReadDenied
		}
	}
	for _, f := range w.cloud.entries[min(from, len(w.cloud.entries)):] {
		s.anchored = s.anchored || f.at == s.Start
		if slices.Contains(s.names, f.producer) {
			for _, i := range f.indexes {
				s.record(i, Fingerprint{})
			}
		}
		if s.sawHighest = f.producer == s.producer && int64(f.id) == s.highest; s.complete() {
			break
		}
	}
	a := s.Result(err)
	if a.Err != nil {
		panic(a.Err)
	}
	w.p.Recovery.OnReadBack(a.Found, a.Inconclusive == "")
	w.p.Plan.LastContact.Up = w.dedupResets * 1000
}

func (w *modelWorld) send(s Step) {
	items := w.p.Window.items[w.p.Window.sent-s.Count : w.p.Window.sent]
	if w.client.spec.Shared {
		w.sharedSends++
		if w.p.Window.InFlight != s.Count || !s.Batch && s.Count > 1 {
			panic("a shared producer has more than one send in flight")
		}
	}
	if s.Batch && w.p.ShortBatches && s.Count < w.client.spec.BatchSize {
		w.shortBatches++
	}
	if s.Batch && !w.p.ShortBatches && w.p.CaughtUp && s.Count == len(w.p.Window.All()) && s.Count < w.client.spec.BatchSize {
		w.gathered++
	}
	for i, it := range items {
		id := it.First
		if s.Batch && i == 0 {
			id = s.SequenceID
		}
		if w.client.flushPending && w.rng.IntN(4) == 0 { // the client only now processes an earlier flush
			w.client.flushPending = false
			w.client.flush()
		}
		if s.Batch || it.BatchOfOne {
			w.client.join(it.First, id)
		} else {
			w.client.single(it.First)
		}
	}
	w.client.flushPending = w.client.flushPending || s.Flush
	w.refuse()
}

// work completes pending read-backs, flushes and dead letter writes.
func (w *modelWorld) work() {
	w.p.FlushDue = w.p.FlushDue || w.p.FlushPending
	w.p.LinkSaturated = w.rng.IntN(8) == 0
	if w.rng.IntN(32) == 0 {
		w.p.FitBatchesToLink(1 + w.rng.IntN(4*w.p.Limits.batchBytes))
	}
	if w.client != nil && w.client.query != nil {
		w.readBack()
	}
	if w.client != nil && w.client.answersLost && w.rng.IntN(4) == 0 { // the receipt timeout
		w.drop()
	}
	if w.client != nil && w.client.flushPending {
		w.client.flushPending = false
		w.client.flush()
		w.refuse()
	}
	if w.deadLettering && w.rng.IntN(2) == 0 {
		w.deadLettering = false
		if w.rng.IntN(4) == 0 {
			w.p.OnDeadLetterFailed()
			return
		}
		i := w.p.DeadLetterItem().First
		if !slices.Contains(w.deadLetters, i) { // the dead letter topic deduplicates by index
			w.deadLetters = append(w.deadLetters, i)
		}
		w.p.OnDeadLettered()
		w.commit()
	}
}

// refuse simulates the client rejecting a poison message when it closes a batch, which ends the
// producer.
func (w *modelWorld) refuse() {
	for n, f := range w.client.wire {
		w.checkBounds(f)
		for _, i := range f.indexes {
			if w.messages[i].poison {
				w.client.wire = w.client.wire[:n]
				w.drop()
				w.p.OnRejected(f.indexes[0], "too large", false)
				return
			}
		}
	}
}

// checkBounds checks invariant 4.
func (w *modelWorld) checkBounds(f modelFrame) {
	s := w.p.Plan.find(f.indexes[0])
	if !w.planless && len(f.indexes) > 1 &&
		(s == nil || !s.batch || s.first != f.id || !w.whole(s, f.indexes) || s.durableBelow <= s.last) {
		panic(fmt.Sprintf("frame %v was sent under segment %+v", f.indexes, s))
	}
}

// whole reports whether indexes are all the remaining messages of a batch.
func (w *modelWorld) whole(s *segment, indexes []uint64) bool {
	var all []uint64
	for i := s.first; i <= s.last; i++ {
		remains := !w.missing[i] && i >= w.p.Plan.Next // a read-back may have found the first ones before a crash
		if remains || slices.Contains(indexes, i) {
			all = append(all, i)
		}
	}
	return slices.Equal(all, indexes)
}

func (w *modelWorld) sync() {
	if w.save == nil {
		return
	}
	w.disk, w.mark, w.save = w.save, max(w.mark, w.saveAck), nil
	w.p.OnSaved()
}

func (w *modelWorld) arrive() {
	if w.client == nil || len(w.client.wire) == 0 {
		return
	}
	f := w.client.wire[0]
	w.client.wire = w.client.wire[1:]
	bytes := 0
	for _, i := range f.indexes {
		bytes += w.messages[i].Size
	}
	var answers []modelAnswer
	switch {
	case w.maxBytes > 0 && bytes > w.maxBytes:
		answers = []modelAnswer{{index: f.id, refused: true, tooLarge: true}}
	case w.refuses && w.faulty && w.rng.IntN(12) == 0:
		w.refusals++
		w.client.answersLost = w.client.answersLost || w.rng.IntN(2) == 0
		answers = []modelAnswer{{index: f.id, refused: true}}
	default:
		at := w.cloud.apply(f, !w.noDedup)
		for _, i := range f.indexes {
			answers = append(answers, modelAnswer{index: i, at: at})
		}
	}
	if !w.client.answersLost {
		w.client.answers = append(w.client.answers, answers...)
	}
}

func (w *modelWorld) answer() {
	if w.client == nil || len(w.client.answers) == 0 {
		return
	}
	for range 1 + w.rng.IntN(len(w.client.answers)) {
		a := w.client.answers[0]
		w.client.answers = w.client.answers[1:]
		if a.refused {
			w.drop()
			// A permanently refused single is dead-lettered. In this model only its size can cause
			// that.
			if s := w.p.Plan.find(a.index); a.tooLarge || s != nil && s.batch && w.rng.IntN(2) == 0 {
				w.p.OnRejected(a.index, "refused", a.tooLarge)
			}
			return
		}
		switch w.p.OnReceipt(a.index, a.at) {
		case ReceiptConflict:
			w.conflicts++
			w.drop()
			w.p.BumpEpoch()
			return
		case ReceiptUnproven:
			w.drop()
			return
		}
	}
	w.commit()
}

func (w *modelWorld) commit() {
	w.p.Commit(func(*item) {})
	for w.acked < len(w.entries) && uint64(w.entries[w.acked][1]) <= w.p.Plan.Next {
		w.acked++
	}
}

// drop ends the connection. A prefix of the written frames still arrives.
func (w *modelWorld) drop() {
	w.commit()
	if w.client != nil {
		for range w.rng.IntN(len(w.client.wire) + 1) {
			w.arrive()
		}
	}
	w.client = nil
	w.p.OnLost()
	if !w.throttled && w.rng.IntN(4) == 0 {
		clear(w.cloud.highest)
		w.dedupResets++
	}
}

// crash restarts the process. An unsynced plan may have reached the disk with another commit.
func (w *modelWorld) crash() {
	w.crashes++
	w.commit()
	switch w.rng.IntN(3) {
	case 0:
		w.disk, w.mark = w.p.Plan.Encode(), max(w.mark, w.acked)
	case 1:
		w.sync()
	}
	w.drop()
	w.start()
}

func (w *modelWorld) run(steps int, faults bool) {
	w.faulty = faults
	for range steps {
		switch n := w.rng.IntN(1000); {
		case faults && n < 6:
			w.crash()
		case faults && n < 16:
			w.drop()
		case faults && n < 20:
			w.dropOldest()
		case n < 200:
			w.deliver()
		case n < 600:
			w.act()
		case n < 660:
			w.work()
		case n < 720:
			w.sync()
		case n < 850:
			w.arrive()
		case n < 990:
			w.answer()
		default:
			w.commit()
		}
	}
}

// modelCloud models Pulsar's deduplication. It knows a frame only by its first sequence ID, because
// the Go client sends no highest_sequence_id.
type modelCloud struct {
	highest map[string]int64
	log     []uint64
	entries []modelFrame // at positions 1:1, 1:2 and so on
}

type modelFrame struct {
	producer string
	id       uint64
	indexes  []uint64
	batch    bool
	at       MessageID
}

func (c *modelCloud) highestOf(producer string) int64 {
	if high, known := c.highest[producer]; known {
		return high
	}
	return noSequence
}

// apply stores a frame and returns the position in its receipt.
func (c *modelCloud) apply(f modelFrame, dedup bool) MessageID {
	if int64(f.id) <= c.highestOf(f.producer) {
		return duplicateReceipt
	}
	if dedup {
		c.highest[f.producer] = int64(f.id)
	}
	f.at = MessageID{1, int64(len(c.entries) + 1)}
	c.log, c.entries = append(c.log, f.indexes...), append(c.entries, f)
	return f.at
}

// modelClient batches as the official client does.
type modelClient struct {
	spec         ProducerSpec
	builder      []uint64
	id           uint64         // sequence ID of the first message in builder
	flushPending bool           // a flush is pending, which the client processes at any later time
	wire         []modelFrame   // written, not yet at the cloud
	answers      []modelAnswer  // receipts in transit, one per message
	answersLost  bool           // no more answers arrive
	query        *ReadBackQuery // the read-back in progress
}

type modelAnswer struct {
	index             uint64
	at                MessageID
	refused, tooLarge bool
}

func (c *modelClient) single(i uint64) {
	c.wire = append(c.wire, modelFrame{producer: c.spec.Name, id: i, indexes: []uint64{i}})
}

func (c *modelClient) join(i, id uint64) {
	if len(c.builder) >= c.spec.BatchSize {
		c.flush()
	}
	if len(c.builder) == 0 {
		c.id = id
	}
	c.builder = append(c.builder, i)
}

func (c *modelClient) flush() {
	if len(c.builder) > 0 {
		c.wire = append(c.wire, modelFrame{producer: c.spec.Name, id: c.id, indexes: c.builder, batch: true})
		c.builder = nil
	}
}

// modelOutcome counts messages by how they are in the cloud.
type modelOutcome struct {
	lost, duplicated, late int
	irregular              int // duplicated or late, each counted once
}

// outcome compares the cloud with the local topic. A message that a gap names may be absent or
// irregular, because the gap record reports that it may have been sent.
func (w *modelWorld) outcome() (o modelOutcome) {
	seen, late, ahead := map[uint64]int{}, map[uint64]bool{}, uint64(0)
	for _, i := range w.cloud.log {
		if seen[i]++; seen[i] == 1 && i < ahead {
			late[i] = true
		}
		ahead = max(ahead, i)
	}
	for i, m := range w.messages {
		i := uint64(i)
		undeliverable := m.DeadLetter != "" || m.poison || w.maxBytes > 0 && m.Size > w.maxBytes
		switch {
		case w.missing[i] && (seen[i] == 0 || w.refuses || w.unreadable || w.sharing != neverShared && w.dedupResets > 0):
		case seen[i] == 0 && (!undeliverable || !slices.Contains(w.deadLetters, i)):
			o.lost++
		case seen[i] > 1 || late[i]:
			o.irregular++
			o.duplicated += int(bit(seen[i] > 1))
			o.late += int(bit(late[i]))
		}
	}
	return o
}

// verify checks invariants 1 to 3.
func (w *modelWorld) verify() error {
	o, p := w.outcome(), &w.p.Plan
	switch {
	case w.conflicts > 0:
		return fmt.Errorf("%d conflicts", w.conflicts)
	case o.lost > 0,
		o.duplicated > 0 && !w.unreadable && (w.sharing == neverShared || w.dedupResets == 0),
		o.late > 0 && (!w.refuses || w.sharing == alwaysShared),
		w.readBacks > 0 && w.sharing == alwaysShared,
		o.duplicated > int(p.Repeated),
		o.irregular > int(p.Repeated+p.Reordered):
		return fmt.Errorf("%+v; counted %d repeated and %d reordered", o, p.Repeated, p.Reordered)
	}
	return nil
}

// The cloud refuses sends, and the error is sometimes lost, amid disconnects and crashes.
func TestPlannerLosesNothingToRefusedSends(t *testing.T) {
	seeds := uint64(60)
	if os.Getenv("WAYSIDE_RUN") == "full" {
		seeds = 5000
	}
	for name, faults := range map[string]modelFaults{
		"readable":              {refuses: true},
		"unreadable":            {refuses: true, unreadable: true},
		"without deduplication": {refuses: true, noDedup: true},
		"size limit":            {maxBytes: 18},
		"size limit on batches": {maxBytes: 45},
		"all":                   {refuses: true, unreadable: true, maxBytes: 45},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var refusals, late, counted int
			for seed := range seeds {
				w := newModelWorld(seed, 400, false)
				w.modelFaults = faults
				for w.noDedup && w.acked < 20 { // only a receipt shows that the cloud does not deduplicate
					w.run(100, false)
					w.sync()
				}
				w.run(8000, true)
				w.run(60000, false)
				if err := w.verify(); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				refusals, late, counted = refusals+w.refusals, late+w.outcome().late, counted+int(w.p.Plan.Reordered)
			}
			t.Logf("%d refusals; %d messages late, %d counted as reordered", refusals, late, counted)
			if faults.refuses && late == 0 {
				t.Error("no later send ever overtook a refused one: the faults are too weak")
			}
		})
	}
}

// A shared route never reads back and never reorders. It repeats a send only if the cloud has forgotten its
// producer, and counts that. Switching the mode at a crash keeps the guarantees.
func TestPlannerModelShared(t *testing.T) {
	n := seeds(100)
	if os.Getenv("WAYSIDE_RUN") == "full" {
		n = 2500
	}
	for name, faults := range map[string]modelFaults{
		"refusals":                {sharing: alwaysShared, refuses: true},
		"size limit":              {sharing: alwaysShared, refuses: true, maxBytes: 18},
		"switched":                {sharing: sometimesShared},
		"switched, with refusals": {sharing: sometimesShared, refuses: true, maxBytes: 45},
		"switched, unreadable":    {sharing: sometimesShared, refuses: true, unreadable: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var sends, switches, duplicated int
			for seed := range n {
				w := newModelWorld(seed, 300, false)
				w.modelFaults, w.throttled = faults, seed%2 == 0 // a throttled cloud never forgets
				w.start()
				w.run(8000, true)
				for i := 0; i < 100 && w.acked < len(w.entries); i++ {
					w.run(2000, false)
				}
				if err := w.verify(); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				sends, switches, duplicated = sends+w.sharedSends, switches+w.switches, duplicated+w.outcome().duplicated
			}
			if sends < int(10*n) || duplicated == 0 || faults.sharing == sometimesShared && switches < int(n) {
				t.Errorf("only %d shared sends, %d switches and %d duplicates: the model is too weak", sends, switches, duplicated)
			}
		})
	}
}

// seeds returns n, or a quarter of it in a short run.
func seeds(n uint64) uint64 {
	if testing.Short() {
		return n / 4
	}
	return n
}

// Delaying sends through Admit does not affect the guarantees.
func TestPlannerModelThrottled(t *testing.T) {
	for seed := range seeds(200) {
		w := newModelWorld(seed, 400, false)
		w.throttled = true
		w.run(6000, true)
		w.run(40000, false)
		if err := w.verify(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestPlannerModel(t *testing.T) {
	crashes, readBacks, shortBatches, gathered := 0, 0, 0, 0
	for seed := range seeds(400) {
		w := newModelWorld(seed, 400, false)
		w.run(6000, true)
		w.run(40000, false)
		crashes += w.crashes
		readBacks += w.readBacks
		shortBatches += w.shortBatches
		gathered += w.gathered
		if err := w.verify(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	if min(crashes, readBacks, shortBatches) < int(seeds(1000)) || gathered < int(seeds(100)) {
		t.Errorf("only %d crashes, %d read-backs, %d short and %d gathered batches: the model is too weak", crashes, readBacks, shortBatches, gathered)
	}
}

// The model must catch a planner that loses its segments, or it proves nothing.
func TestPlannerModelCatchesMissingPlan(t *testing.T) {
	for _, sharing := range []modelSharing{neverShared, alwaysShared} {
		caught := 0
		for seed := range uint64(40) {
			w := newModelWorld(seed, 400, true)
			if w.sharing = sharing; sharing == alwaysShared {
				w.start()
			}
			w.run(6000, true)
			w.run(40000, false)
			if w.verify() != nil {
				caught++
			}
		}
		if caught < 20 {
			t.Errorf("sharing %d: caught in %d of 40 runs", sharing, caught)
		}
	}
}
