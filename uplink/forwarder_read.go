package uplink

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/shard"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// reader decodes the entries that the broker delivers into items of the planner's window.
type reader struct {
	*stream
	planner  *planner
	budget   *budget
	reporter *reporter
	cursor   *cursor

	linger      lingerGate
	assembler   assembler
	schemas     schemaCache
	routeSchema cachedSchema // zero until a message needs it

	undecoded       []edge.Delivery // delivered and not yet completely decoded
	scratch         []item          // reusable buffer of nextItems
	decoding        decoding
	begun           bool          // the planner has seen the first entry of this consumer
	memoryRetryAt   time.Time     // when to retry reserving memory
	schemaFailed    bool          // the last lookup of a schema failed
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
	zstdPayload []byte // the stored payload, if the entry is one zstd-compressed message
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
		if r.decoding.entry == nil && !r.linger.admits(&d.Entry, len(r.assembler.chunks) > 0, now) {
			return progress
		}
		layout, known := r.assignment.Resolve(d.Entry.LastIndex())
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
		items = r.filterShard(layout, items)
		if r.decoding.messages.Remaining() > 0 {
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
	w := &r.planner.Window
	mayContinueEntry := r.budget.open.Load() && r.decoding.charged && len(w.All()) < r.link.opts.WindowMessages
	switch {
	case w.Empty(), r.planner.Starved && w.Newest().Last < r.planner.StarvedUntil:
		return true
	case r.decoding.entry != nil && !mayContinueEntry:
		return false
	}
	return w.Bytes < r.budget.windowBytes()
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
	r.decoding = decoding{entry: ref, header: header, charged: d.Lease.Bytes() >= entryMemoryCost(e), permits: d.Unacked()}
	committed := e.LastIndex() < r.planner.Plan.Next // it was reread only because of an earlier chunk
	endsMessage := !e.Meta.Chunk.IsChunk() || e.Meta.Chunk.Last()
	switch {
	case forward:
		items = r.openEntry(ref, e, &m)
	case e.Meta.Downlink: // it is a dead letter, or came from the cloud and would loop
		r.counters.Update(func(total *api.TopicCounters) { total.Returned += int64(d.Unacked()) })
	case err != nil:
		items = ref.undecodedItem(e, "its metadata is malformed: "+err.Error())
	case !committed && layout.Owns(r.shard, e.Index, nil, nil) && endsMessage:
		if r.counters.Load().LocalOnly == 0 {
			r.logger().Info("messages with replication disabled are not forwarded")
		}
		r.counters.Update(func(total *api.TopicCounters) { total.LocalOnly += int64(d.Unacked()) })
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
		switch complete, reason := r.assembler.add(ref, e, m, r.now); {
		case reason != "":
			return ref.undecodedItem(e, reason)
		case !complete:
			return nil
		}
	}
	limit := max(r.link.opts.MaxUncompressedSize, len(m.Payload)) // it may have been stored under a higher limit
	messages, err := r.link.unpacker.Iterate(m, limit)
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
	return m.Compression != 0 && int64(m.UncompressedSize) > int64(r.link.opts.MaxUncompressedSize)
}

func (r *reader) memoryReason(m *wire.Message) string {
	return fmt.Sprintf("its uncompressed size of %d bytes exceeds %d, a quarter of limits.memory", m.UncompressedSize, r.link.opts.MaxUncompressedSize)
}

// nextItems decodes up to decodeStep messages. It skips those that were committed before a restart,
// acknowledged by an administrator, or removed by compaction.
func (r *reader) nextItems(d *edge.Delivery) []item {
	items, messages := r.scratch[:0], &r.decoding.messages
	for len(items) < decodeStep && messages.Next() {
		s := &messages.Message
		i := s.Index
		if d.IsAcked(i) || s.CompactedOut || d.Entry.Index+uint64(i) < r.planner.Plan.Next {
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
	r.cursor.decodedBelow = e.Index + uint64(r.decoding.messages.Message.Index) + 1
	owner := r.decoding.entry
	if len(items) > 0 {
		ref := &entryRef{
			position: e.Position, ackPosition: r.assembler.ackLimit(e.Position.Before()), refs: len(items),
			publishTime: owner.publishTime, receiveTime: owner.receiveTime, receiveMono: owner.receiveMono, boot: owner.boot, producer: owner.producer,
		}
		for i := range items {
			items[i].Msg.entry = ref
			r.planner.Window.Add(&items[i])
		}
		r.decoding.permits -= len(items)
	}
	clear(r.scratch)
}

// finishEntry adds the last items of an entry.
func (r *reader) finishEntry(e *edge.Entry, items []item, now time.Time) {
	ref, permits := r.decoding.entry, r.decoding.permits
	r.decoding = decoding{}
	if w := &r.planner.Window; len(items) == 0 && !w.Empty() {
		if last := w.Newest().Msg.entry; last.position == ref.position { // an earlier step still uses the memory
			last.lease, last.decodedLease, last.oversized = ref.lease, ref.decodedLease, ref.oversized
			ref.lease, ref.decodedLease, ref.oversized = memory.Lease{}, memory.Lease{}, nil
		}
	}
	r.lastInterval = time.Duration(e.Meta.ReceiveTime-r.lastReceiveTime) * time.Millisecond
	r.cursor.decodedBelow, r.lastPosition, r.lastReceiveTime = e.LastIndex()+1, e.Position, e.Meta.ReceiveTime
	r.addItems(ref, permits, items, now)
}

// release releases the entries that were delivered and are not in the window.
func (r *reader) release() {
	for len(r.assembler.chunks) > 0 {
		r.assembler.drop(0)
	}
	for i := range r.undecoded {
		ref := r.decoding.entry
		if i > 0 || ref == nil {
			ref = r.newEntryRef(&r.undecoded[i])
		}
		r.budget.drop(ref)
	}
	r.undecoded, r.decoding, r.memoryRetryAt = nil, decoding{}, time.Time{}
	r.link.oversized.leave(r.budget)
	r.linger.reset()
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
		last = max(last, r.planner.Plan.Next)
	}
	if r.planner.Begin(first, last) {
		r.logger().Warn("cursor was moved back; resending messages under a new producer name", "from", first)
	}
}

// addItems adds an entry's items to the window, and returns the flow permits of messages without an
// item.
func (r *reader) addItems(ref *entryRef, permits int, items []item, now time.Time) {
	taken := 0
	for i := range items {
		taken += int(items[i].Last - items[i].First + 1)
		r.planner.Window.Add(&items[i])
	}
	clear(r.scratch)
	ref.refs, ref.ackPosition = len(items), r.assembler.ackLimit(ref.position)
	r.cursor.permits += permits - taken
	if ref.refs > 0 {
		return
	}
	r.cursor.skipTo(ref.ackPosition, now)
	if !ref.isChunk {
		r.budget.drop(ref)
	}
}

// filterShard removes the items that belong to other shards.
func (r *reader) filterShard(l shard.Layout, items []item) []item {
	if len(l) == 1 && l[0].Has(r.shard) && l[0].Width() == 1 && len(items) > 0 && items[0].First >= l[0].From {
		return items
	}
	kept := items[:0]
	for i := range items {
		if it := &items[i]; l.Owns(r.shard, it.First, it.Msg.orderingKey, it.Msg.key) {
			kept = append(kept, *it)
		}
	}
	return kept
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
		more += int64(min(max(int(m.TotalChunkSize), 0), r.assembler.maxSize()))
	}
	// The pool admits any size while it is unused, which must not make a second oversized entry.
	_, pool := r.link.broker.Memory().Usage(memory.PoolUplink)
	fits := copiesOfEntry*(int64(len(e.Data))+more) <= pool
	if fits && more == 0 {
		return true
	}
	var lease memory.Lease
	ok := false
	if overdraft := r.planner.Starved && r.budget.hasTurn.Load(); fits || overdraft {
		lease, ok = r.budget.acquireMemory(copiesOfEntry*more, overdraft)
	}
	switch {
	case ok:
		if r.budget.turn.progressAt.IsZero() {
			r.link.oversized.leave(r.budget)
		}
	case !r.planner.Window.Empty():
		r.memoryRetryAt = now.Add(memoryRetryDelay)
		return false
	case !r.link.oversized.enter(r.budget):
		r.memoryRetryAt = now.Add(oversizedRetryInterval)
		return false
	default:
		ref.oversized, r.budget.turn.progressAt, r.budget.turn.next = r.budget, now, r.planner.Plan.Next
	}
	ref.decodedLease = lease
	ref.bytes += more
	r.budget.addHeldBytes(more)
	return true
}
