package uplink

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/shard"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// reader decodes the entries that the broker delivers into items of the planner's window.
type reader struct {
	f *forwarder

	undecoded       []edge.Delivery // delivered and not yet completely decoded
	scratch         []item          // reusable buffer of nextItems
	decoding        decoding
	turn            oversizedTurn
	begun           bool          // the planner has seen the first entry of this consumer
	memoryRetryAt   time.Time     // when to retry reserving memory
	decodedBelow    uint64        // every lower index is decoded or belongs to another shard
	lastPosition    edge.Position // the last decoded entry
	lastReceiveTime int64         // its receive time in Unix milliseconds
	lastInterval    time.Duration // between its receive time and that of the entry before it
}

// decodeStep is the maximum number of messages of an entry that become items at once. An item takes
// some 300 bytes, a message in a batch as few as 6, so a large batch is decoded in steps
// as the window drains.
const decodeStep = 128

// decoding is the state of the first of reader.undecoded while it is being decoded.
type decoding struct {
	entry    *entryRef // owns the entry's memory; nil between entries
	messages wire.Iterator
	header   entryHeader
	charged  bool // the uplink's memory pool covers a full window of its items
	permits  int  // flow permits of the entry that are not assigned to an item yet
}

// entryHeader holds the fields that all messages of an entry share.
type entryHeader struct {
	schema      cachedSchema
	replicateTo []string
	compressed  bool
	zstdPayload []byte // as stored, if the entry is one zstd-compressed message
	altered     alterations
}

// decode decodes delivered entries into the window while it has room. It reports whether
// it decoded anything.
func (r *reader) decode(now time.Time) (progress bool) {
	r.memoryRetryAt = time.Time{}
	done := 0
	defer func() { r.undecoded = slices.Delete(r.undecoded, 0, done) }()
	for done < len(r.undecoded) && r.wantsMessages() {
		d := &r.undecoded[done]
		if r.decoding.entry == nil && !r.f.linger.admits(&d.Entry, now) {
			return progress
		}
		layout, known := r.f.sharder.assignment.Resolve(d.Entry.LastIndex())
		if !known {
			return progress // the forwarder is woken once the partition layout is saved
		}
		var items []item
		if r.decoding.entry == nil {
			var ok bool
			if items, ok = r.beginEntry(d, layout, now); !ok {
				return progress
			}
		}
		if items == nil {
			items = r.nextItems(d)
		}
		progress = true
		if items = r.filterShard(layout, items); r.decoding.messages.Remaining() > 0 {
			r.addPartialEntry(&d.Entry, items)
			continue
		}
		r.finishEntry(&d.Entry, items, now)
		done++
	}
	return progress
}

// wantsMessages reports whether the window has room for more items.
func (r *reader) wantsMessages() bool {
	w, limit := &r.f.planner.Window, r.f.up.opts.WindowMessages
	switch {
	case w.Empty(), r.f.planner.Starved && w.Newest().Last < r.f.planner.StarvedUntil:
		return true
	case r.decoding.entry != nil && (r.f.sender.producer == nil || !r.decoding.charged || len(w.All()) >= limit):
		return false
	}
	return w.Bytes < r.f.sender.windowBytes()
}

// beginEntry starts decoding an entry. It returns an item if the entry is forwarded or
// dead-lettered without being decoded, and false if it has to wait for memory or for its
// schema.
func (r *reader) beginEntry(d *edge.Delivery, layout shard.Layout, now time.Time) (items []item, ok bool) {
	e := &d.Entry
	var m wire.Message
	var header entryHeader
	err := m.ParseStored(e.Data)
	ref := r.newEntryRef(d)
	forward := err == nil && !m.LocalOnly && !e.Meta.Downlink
	if forward && (!r.readSchema(e, &header, now) || !r.takeMemory(ref, e, &m, now)) {
		return nil, false
	}
	r.begin(e)
	r.decoding = decoding{entry: ref, header: header, charged: d.Lease.Bytes() >= entryMemoryCost(e), permits: unacked(d)}
	committed := e.LastIndex() < r.f.planner.Plan.Next // it was reread only because of an earlier chunk
	switch {
	case forward:
		items = r.openEntry(ref, e, &m)
	case e.Meta.Downlink: // it is a dead letter, or came from the cloud and would loop
		r.f.counters.returned.Add(int64(unacked(d)))
	case err != nil:
		items = ref.undecodedItem(e, "its metadata is malformed: "+err.Error())
	case !committed && layout.Owns(r.f.sharder.id, e.Index, nil, nil) && (!e.Meta.Chunk.IsChunk() || e.Meta.Chunk.Last()):
		if n := int64(unacked(d)); r.f.counters.localOnly.Add(n) == n {
			r.f.up.opts.Logger.Info("messages with replication disabled are not forwarded", "topic", r.f.name.String(), "route", r.f.route.Name)
		}
	}
	if committed {
		items, r.decoding.messages = nil, wire.Iterator{}
	}
	return items, true
}

// openEntry prepares r.decoding.messages, or returns the one item that represents the entry.
func (r *reader) openEntry(ref *entryRef, e *edge.Entry, m *wire.Message) []item {
	if m.ListItems > wire.MaxListItems {
		return ref.undecodedItem(e, fmt.Sprintf("it has more than %d properties", wire.MaxListItems))
	}
	if m.IsChunk() && !e.Meta.Chunk.IsChunk() {
		return ref.undecodedItem(e, "it is a chunk with an invalid uuid or chunk ID")
	}
	header := &r.decoding.header
	header.replicateTo, header.compressed = m.ReplicateTo(), m.Compression != 0
	header.altered.addIf(m.HasReplicatedFrom, AlteredReplicatedFrom)
	if m.EncryptionKeys > 0 {
		return r.encryptedItem(ref, e, m)
	}
	if e.Meta.Chunk.IsChunk() {
		switch complete, reason := r.f.assembler.add(ref, e, m, r.f.now); {
		case reason != "":
			return ref.undecodedItem(e, reason)
		case !complete:
			return nil
		}
	}
	limit := max(r.f.up.opts.MaxUncompressedSize, len(m.Payload)) // it may have been stored under a higher limit
	messages, err := r.f.up.unpacker.Iterate(m, limit)
	switch {
	case errors.Is(err, wire.ErrTooLarge) && r.exceedsMemory(m) && !m.Batch:
		return r.storedItem(ref, e, m, r.memoryReason(m))
	case errors.Is(err, wire.ErrTooLarge) && r.exceedsMemory(m):
		return ref.undecodedItem(e, r.memoryReason(m))
	case err != nil:
		return ref.undecodedItem(e, fmt.Sprintf("it cannot be decoded: %v", err))
	case messages.Remaining() != int(e.Meta.Messages):
		return ref.undecodedItem(e, fmt.Sprintf("it holds %d messages, but its header says %d", messages.Remaining(), e.Meta.Messages))
	}
	if m.Compression == pulsarpb.CompressionType_ZSTD && !m.Batch {
		header.zstdPayload = m.Payload
	}
	r.decoding.messages = messages
	return nil
}

// exceedsMemory reports whether an entry is too large to be decompressed.
func (r *reader) exceedsMemory(m *wire.Message) bool {
	return m.Compression != 0 && int64(m.UncompressedSize) > int64(r.f.up.opts.MaxUncompressedSize)
}

func (r *reader) memoryReason(m *wire.Message) string {
	return fmt.Sprintf("its uncompressed size of %d bytes exceeds %d, a quarter of limits.memory", m.UncompressedSize, r.f.up.opts.MaxUncompressedSize)
}

// nextItems decodes up to decodeStep messages. It skips those that were committed before a restart,
// acknowledged by an administrator, or removed by compaction.
func (r *reader) nextItems(d *edge.Delivery) []item {
	items, messages := r.scratch[:0], &r.decoding.messages
	for len(items) < decodeStep && messages.Next() {
		s := &messages.Message
		i := s.Index
		acked := d.AckSet != nil && (i/64 >= len(d.AckSet) || d.AckSet[i/64]&(1<<(i%64)) == 0)
		if acked || s.CompactedOut || d.Entry.Index+uint64(i) < r.f.planner.Plan.Next {
			continue
		}
		items = append(items, item{Msg: message{entry: r.decoding.entry}})
		r.fill(&items[len(items)-1], &d.Entry, s)
	}
	r.scratch = items
	return items
}

// addPartialEntry adds items of an entry that has more messages to decode. They get a separate
// entryRef, which owns no memory and does not move the cursor past the entry.
func (r *reader) addPartialEntry(e *edge.Entry, items []item) {
	r.decodedBelow = e.Index + uint64(r.decoding.messages.Message.Index) + 1
	owner := r.decoding.entry
	if len(items) > 0 {
		ref := &entryRef{
			position: e.Position, ackPosition: r.f.assembler.ackLimit(e.Position.Before()), refs: len(items),
			publishTime: owner.publishTime, receiveTime: owner.receiveTime, receiveMono: owner.receiveMono, boot: owner.boot, producer: owner.producer,
		}
		for i := range items {
			items[i].Msg.entry = ref
			r.f.planner.Window.Add(&items[i])
		}
		r.decoding.permits -= len(items)
	}
	clear(r.scratch)
}

// finishEntry adds the last items of an entry.
func (r *reader) finishEntry(e *edge.Entry, items []item, now time.Time) {
	ref, permits := r.decoding.entry, r.decoding.permits
	r.decoding = decoding{}
	if w := &r.f.planner.Window; len(items) == 0 && !w.Empty() {
		if last := w.Newest().Msg.entry; last.position == ref.position { // an earlier step still uses the memory
			last.lease, last.decodedLease, last.oversized = ref.lease, ref.decodedLease, ref.oversized
			ref.lease, ref.decodedLease, ref.oversized = memory.Lease{}, memory.Lease{}, nil
		}
	}
	r.lastInterval = time.Duration(e.Meta.ReceiveTime-r.lastReceiveTime) * time.Millisecond
	r.decodedBelow, r.lastPosition, r.lastReceiveTime = e.LastIndex()+1, e.Position, e.Meta.ReceiveTime
	r.addItems(ref, permits, items, now)
}

// dropUndecoded releases the entries that were delivered and are not completely decoded.
func (r *reader) dropUndecoded() {
	for i := range r.undecoded {
		ref := r.decoding.entry
		if i > 0 || ref == nil {
			ref = r.newEntryRef(&r.undecoded[i])
		}
		r.f.drop(ref)
	}
	r.undecoded, r.decoding = nil, decoding{}
	r.f.up.oversized.leave(r.f)
}

// begin passes a consumer's first entry to the planner, which detects a cursor reset. A chunk may
// precede committed messages without a reset.
func (r *reader) begin(e *edge.Entry) {
	if r.begun {
		return
	}
	r.begun = true
	first, last := e.Index, e.LastIndex()
	if e.Meta.Chunk.IsChunk() {
		last = max(last, r.f.planner.Plan.Next)
	}
	if r.f.planner.Begin(first, last) {
		r.f.up.opts.Logger.Warn("cursor was moved back; resending messages under a new producer name",
			"topic", r.f.name.String(), "route", r.f.route.Name, "from", first)
	}
}

// addItems adds an entry's items to the window, and returns the flow permits of messages without an
// item.
func (r *reader) addItems(ref *entryRef, permits int, items []item, now time.Time) {
	taken := 0
	for i := range items {
		taken += int(items[i].Last - items[i].First + 1)
		r.f.planner.Window.Add(&items[i])
	}
	clear(r.scratch)
	ref.refs, ref.ackPosition = len(items), r.f.assembler.ackLimit(ref.position)
	r.f.permits += permits - taken
	if ref.refs > 0 {
		return
	}
	r.skipTo(ref.position, now)
	if !ref.isChunk {
		r.f.drop(ref)
	}
}

// skipTo lets the cursor advance to an entry that has nothing to forward, once all items in the
// window are committed.
func (r *reader) skipTo(p edge.Position, now time.Time) {
	p = r.f.assembler.ackLimit(p)
	if w := &r.f.planner.Window; w.Empty() {
		r.f.ackPosition, r.f.ackUpTo = p, &r.f.ackPosition
		r.f.skip(now)
	} else {
		last := w.Newest().Msg.entry
		last.ackPosition = edge.Max(last.ackPosition, p)
	}
}

// filterShard removes the items that belong to other shards.
func (r *reader) filterShard(l shard.Layout, items []item) []item {
	if len(l) == 1 && l[0].Lane == r.f.sharder.id.Lane && l[0].Width() == 1 {
		return items
	}
	kept := items[:0]
	for i := range items {
		if it := &items[i]; l.Owns(r.f.sharder.id, it.First, it.Msg.orderingKey, it.Msg.key) {
			kept = append(kept, *it)
		}
	}
	return kept
}

// oversizedQueue orders the forwarders whose next entry, with the copies that forwarding
// makes of it, does not fit into the uplink's memory pool. Only the first may decode and send
// such an entry, so the pool is exceeded by the copies of one entry and no topic starves.
type oversizedQueue struct {
	mu         sync.Mutex
	forwarders []*forwarder
}

// oversizedRetryInterval is how often a queued forwarder checks whether the pool has room again.
const oversizedRetryInterval = time.Second

// enter adds f unless it is queued already, and reports whether it is first.
func (q *oversizedQueue) enter(f *forwarder) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !f.reader.turn.queued {
		f.reader.turn.queued = true
		q.forwarders = append(q.forwarders, f)
	}
	return q.forwarders[0] == f
}

// leave removes f, if it is queued, and wakes the next forwarder. It must be called on the
// goroutine of f.
func (q *oversizedQueue) leave(f *forwarder) {
	if !f.reader.turn.queued {
		return
	}
	f.reader.turn = oversizedTurn{}
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.forwarders, f)
	if q.forwarders = slices.Delete(q.forwarders, i, i+1); i == 0 && len(q.forwarders) > 0 {
		q.forwarders[0].wake()
	}
}

func (q *oversizedQueue) contended() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.forwarders) > 1
}

// oversizedTurn is a forwarder's state in the oversizedQueue.
type oversizedTurn struct {
	queued     bool
	progressAt time.Time // when it took its turn or last committed a message; zero while it waits
	next       uint64    // Plan.Next at that time
}

// takeMemory charges the memory that an entry needs beyond its stored bytes when it is decompressed or
// assembled from chunks, or takes a turn in the oversizedQueue. It returns false if the entry has
// to wait.
func (r *reader) takeMemory(ref *entryRef, e *edge.Entry, m *wire.Message, now time.Time) bool {
	more := int64(0)
	if m.Compression != 0 && !r.exceedsMemory(m) {
		more = max(int64(m.UncompressedSize)-int64(len(m.Payload)), 0)
	}
	if c := e.Meta.Chunk; c.IsChunk() {
		if !c.Last() {
			return true
		}
		more += int64(min(max(int(m.TotalChunkSize), 0), r.f.assembler.maxSize()))
	}
	// The pool admits any size while it is unused, which must not make a second oversized entry.
	_, pool := r.f.up.broker.Memory().Usage(memory.PoolUplink)
	fits := copiesOfEntry*(int64(len(e.Data))+more) <= pool
	if fits && more == 0 {
		return true
	}
	var lease memory.Lease
	ok := false
	if overdraft := r.f.planner.Starved && r.f.hasTurn.Load(); fits || overdraft {
		lease, ok = r.f.acquireMemory(copiesOfEntry*more, overdraft)
	}
	switch {
	case ok:
		if r.turn.progressAt.IsZero() {
			r.f.up.oversized.leave(r.f)
		}
	case !r.f.planner.Window.Empty():
		r.memoryRetryAt = now.Add(memoryRetryDelay)
		return false
	case !r.f.up.oversized.enter(r.f):
		r.memoryRetryAt = now.Add(oversizedRetryInterval)
		return false
	default:
		ref.oversized, r.turn.progressAt, r.turn.next = r.f, now, r.f.planner.Plan.Next
	}
	ref.decodedLease = lease
	ref.bytes += more
	r.f.addHeldBytes(more)
	return true
}

// yieldOversized releases an oversized entry that makes no progress while other topics wait
// for their turn, for example because the cloud refuses this topic or its route is paused.
// The forwarder subscribes again and rereads the entry.
func (r *reader) yieldOversized(now time.Time) {
	t := &r.turn
	if t.progressAt.IsZero() {
		return
	}
	if t.next != r.f.planner.Plan.Next {
		t.progressAt, t.next = now, r.f.planner.Plan.Next
	}
	if r.memoryRetryAt.IsZero() {
		r.memoryRetryAt = now.Add(min(oversizedRetryInterval, r.f.up.opts.ReceiptTimeout))
	}
	busy := r.f.planner.Window.InFlight > 0 || r.f.sender.opening || r.f.planner.Saving || r.f.deadLetters.busy
	if busy || now.Sub(t.progressAt) < r.f.up.opts.ReceiptTimeout || !r.f.up.oversized.contended() {
		return
	}
	r.f.up.opts.Logger.Debug("releasing a large entry so that another topic can use the memory", "topic", r.f.name.String(), "route", r.f.route.Name)
	if r.f.sender.producer != nil {
		r.f.sender.closeProducer()
	}
	r.f.slot.suspend(now)
}
