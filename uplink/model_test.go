package uplink

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// This file runs the planner against a model of the official client and of a deduplicating cloud,
// under random link cuts, crashes, changes of limits, a quota that drops the oldest messages, and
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
}

// modelMessage is what the local topic holds.
type modelMessage struct {
	item
	entry  int  // which entry it is in
	poison bool // the client refuses whatever holds it
}

type modelWorld struct {
	modelFaults
	faulty   bool // faults are being injected
	refusals int
	rng      *rand.Rand
	messages []modelMessage
	entries  [][2]int // first and one past the last message of each
	cloud    modelCloud
	parked   []uint64

	disk      []byte // synced plan
	mark      int    // entries acknowledged with it
	planless  bool   // the variant that must be caught: bounds are not kept
	conflicts int

	p       *planner
	client  *modelClient
	next    int // entry to deliver next
	first   bool
	acked   int // entries settled
	parking bool
	save    []byte // under way
	saveAck int
	crashes int
	era     int64           // times that the cloud has forgotten, which stands for the time of contacts
	asked   int             // times that it was read back
	missing map[uint64]bool // named by a gap
	poor    bool            // a budget refuses sends now and then, and the cloud forgets nothing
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
			m := modelMessage{item: item{first: i, last: i, size: 1 + w.rng.IntN(20), group: group, schema: group != ""}, entry: len(w.entries)}
			switch w.rng.IntN(60) {
			case 0:
				m.alone = true
			case 1:
				m.poison = true
			case 2:
				m.park = "encrypted"
			}
			w.messages = append(w.messages, m)
		}
		w.entries = append(w.entries, [2]int{from, len(w.messages)})
	}
	w.start()
	return w
}

// start begins a life of the program, with limits of its own.
func (w *modelWorld) start() {
	w.p = &planner{
		afford: func(int, int) bool { return !w.poor || w.rng.IntN(8) > 0 },
		set: sizes{
			count: 2 + w.rng.IntN(9), batchBytes: 20 + w.rng.IntN(80), hardBytes: 120,
			singles: 1 + w.rng.IntN(12), flying: 10 + w.rng.IntN(30), step: uint64(1 + w.rng.IntN(25)),
		},
		name: func(epoch uint64) string { return fmt.Sprintf("edge:%d", epoch) },
	}
	stored, err := decodePlan(w.disk)
	if err != nil {
		panic(err)
	}
	if w.planless {
		stored.open = nil
	}
	w.p.load(stored, "edge", "cloud")
	w.client, w.save, w.first, w.parking = nil, nil, true, false
	w.next, w.acked = w.mark, w.mark
	for i := stored.next; w.mark < len(w.entries) && i < uint64(w.entries[w.mark][0]); i++ {
		w.missing[i] = true // who had them when the cursor was moved is no more
	}
}

// dropOldest moves the cursor on the disk, as a quota does. What was delivered may still go.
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
	if w.next == len(w.entries) || w.p.window.bytes > 300 && !w.p.starved {
		return
	}
	e := w.entries[w.next]
	w.next++
	if w.first {
		w.first = false
		if w.p.begin(uint64(e[0]), uint64(e[1]-1)) {
			panic("cursor taken for set back")
		}
	}
	for i := e[0]; i < e[1]; i++ {
		if uint64(i) >= w.p.plan.next {
			w.p.window.add(&w.messages[i].item)
		}
	}
}

// act does what the planner says.
func (w *modelWorld) act() {
	s := w.p.next()
	switch s.do {
	case doOpen:
		w.client = &modelClient{by: s.by}
		w.p.opened(s.by, w.cloud.highestOf(s.by.producer), w.p.plan.contact.Up != w.era*1000)
		if w.p.recovery.nameTaken() {
			w.conflicts++
		}
		if !w.p.recovery.needed {
			w.p.plan.contact.Up = w.era * 1000
		}
	case doReadBack:
		w.client.question = w.p.recovery.question()
	case doSave:
		w.save, w.saveAck = w.p.plan.encode(), w.acked
	case doSend:
		w.send(s)
	case doFlush:
		w.client.asked = true
	case doPark:
		w.parking = true
	case doSettle:
		w.settle()
	}
}

// readBack answers the session's question with the product's scan.
func (w *modelWorld) readBack() {
	s := &scan{question: w.client.question, there: map[uint64]sighting{}}
	w.client.question = nil
	w.asked++
	from, err := max(int(s.last.entry)-1, 0), error(nil)
	if w.unreadable && w.rng.IntN(2) == 0 {
		if from += w.rng.IntN(6); w.rng.IntN(2) == 0 {
			from, err = len(w.cloud.entries), errReadDenied
		}
	}
	for _, f := range w.cloud.entries[min(from, len(w.cloud.entries)):] {
		s.anchored = s.anchored || f.at == s.last
		if slices.Contains(s.names, f.producer) {
			for _, i := range f.indexes {
				s.record(i, trace{})
			}
		}
		if s.sawHighest = f.producer == s.producer && int64(f.id) == s.highest; s.complete() {
			break
		}
	}
	a := s.result(err)
	if a.err != nil {
		panic(a.err)
	}
	w.p.recovery.found(a.there, a.why == "")
	w.p.plan.contact.Up = w.era * 1000
}

func (w *modelWorld) send(s step) {
	items := w.p.window.items[w.p.window.sent-s.n : w.p.window.sent]
	for i, it := range items {
		id := it.first
		if s.batch && i == 0 {
			id = s.id
		}
		if w.client.asked && w.rng.IntN(4) == 0 { // an earlier flush is taken up just now
			w.client.asked = false
			w.client.flush()
		}
		if s.batch || it.schema {
			w.client.join(it.first, id)
		} else {
			w.client.single(it.first)
		}
	}
	w.client.asked = w.client.asked || s.flush
	w.refuse()
}

// work lets the client take up a flush, and the parking topic answer.
func (w *modelWorld) work() {
	w.p.patient = w.p.patient || w.p.linger
	w.p.thronged = w.rng.IntN(8) == 0
	if w.client != nil && w.client.question != nil {
		w.readBack()
	}
	if w.client != nil && w.client.deaf && w.rng.IntN(4) == 0 { // the receipt timeout
		w.drop()
	}
	if w.client != nil && w.client.asked {
		w.client.asked = false
		w.client.flush()
		w.refuse()
	}
	if w.parking && w.rng.IntN(2) == 0 {
		w.parking = false
		if w.rng.IntN(4) == 0 {
			w.p.unparked()
			return
		}
		i := w.p.aside().first
		if !slices.Contains(w.parked, i) { // the parking topic deduplicates by index
			w.parked = append(w.parked, i)
		}
		w.p.parked()
		w.settle()
	}
}

// refuse lets the client find what the cloud would never take, as it does when it
// closes a batch; the producer ends with it.
func (w *modelWorld) refuse() {
	for n, f := range w.client.wire {
		w.checkBounds(f)
		for _, i := range f.indexes {
			if w.messages[i].poison {
				w.client.wire = w.client.wire[:n]
				w.drop()
				w.p.refused(f.indexes[0], "too large", false)
				return
			}
		}
	}
}

// checkBounds proves rule 4.
func (w *modelWorld) checkBounds(f modelFrame) {
	s := w.p.plan.find(f.indexes[0])
	if !w.planless && len(f.indexes) > 1 &&
		(s == nil || !s.batch || s.first != f.id || !w.whole(s, f.indexes) || s.durable <= s.last) {
		panic(fmt.Sprintf("frame %v leaves under segment %+v", f.indexes, s))
	}
}

// whole reports whether these are all of a batch that there still are.
func (w *modelWorld) whole(s *segment, indexes []uint64) bool {
	var all []uint64
	for i := s.first; i <= s.last; i++ {
		if !w.missing[i] || slices.Contains(indexes, i) {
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
	w.p.saved()
}

func (w *modelWorld) arrive() {
	if w.client == nil || len(w.client.wire) == 0 {
		return
	}
	f := w.client.wire[0]
	w.client.wire = w.client.wire[1:]
	bytes := 0
	for _, i := range f.indexes {
		bytes += w.messages[i].size
	}
	var answers []modelAnswer
	switch {
	case w.maxBytes > 0 && bytes > w.maxBytes:
		answers = []modelAnswer{{index: f.id, refused: true, tooLarge: true}}
	case w.refuses && w.faulty && w.rng.IntN(12) == 0:
		w.refusals++
		w.client.deaf = w.client.deaf || w.rng.IntN(2) == 0
		answers = []modelAnswer{{index: f.id, refused: true}}
	default:
		at := w.cloud.apply(f, !w.noDedup)
		for _, i := range f.indexes {
			answers = append(answers, modelAnswer{index: i, at: at})
		}
	}
	if !w.client.deaf {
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
			// A single that is refused for good is dead-lettered, which only its size may cause here.
			if s := w.p.plan.find(a.index); a.tooLarge || s != nil && s.batch && w.rng.IntN(2) == 0 {
				w.p.refused(a.index, "refused", a.tooLarge)
			}
			return
		}
		switch w.p.answered(a.index, a.at) {
		case conflict:
			w.conflicts++
			w.drop()
			w.p.renew()
			return
		case unproven:
			w.drop()
			return
		}
	}
	w.settle()
}

func (w *modelWorld) settle() {
	w.p.settle(func(*item) {})
	for w.acked < len(w.entries) && uint64(w.entries[w.acked][1]) <= w.p.plan.next {
		w.acked++
	}
}

// drop ends the connection: of what was written, a part still arrives.
func (w *modelWorld) drop() {
	w.settle()
	if w.client != nil {
		for range w.rng.IntN(len(w.client.wire) + 1) {
			w.arrive()
		}
	}
	w.client = nil
	w.p.lost()
	if !w.poor && w.rng.IntN(4) == 0 {
		clear(w.cloud.highest)
		w.era++
	}
}

// crash ends the program. What rode along with some commit may have reached the disk.
func (w *modelWorld) crash() {
	w.crashes++
	w.settle()
	switch w.rng.IntN(3) {
	case 0:
		w.disk, w.mark = w.p.plan.encode(), max(w.mark, w.acked)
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
			w.settle()
		}
	}
}
