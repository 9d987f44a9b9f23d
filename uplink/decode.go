package uplink

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/shard"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// decodeStep is the most messages of an entry that become items at once. An item takes
// some 300 bytes, a message in a batch as few as 6, so a large batch is decoded in steps
// as the window drains.
const decodeStep = 128

// decoding is the state of the first of forwarder.packed while it is being decoded.
type decoding struct {
	held     *held // owns the entry's memory; nil between entries
	messages wire.Iterator
	header   entryHeader
	charged  bool // the uplink's memory pool covers a full window of its items
	permits  int  // flow permits of the entry that are not assigned to an item yet
}

// entryHeader holds the fields that all messages of an entry share.
type entryHeader struct {
	schema      schemaOf
	replicateTo []string
	compressed  bool
	zstdPayload []byte // as stored, if the entry is one zstd-compressed message
	altered     alterations
}

// unpack decodes delivered entries into the window while it has room. It reports whether
// it decoded anything.
func (f *forwarder) unpack(now time.Time) (some bool) {
	f.thirsty = time.Time{}
	done := 0
	defer func() { f.packed = slices.Delete(f.packed, 0, done) }()
	for done < len(f.packed) && f.wantsMessages() {
		d := &f.packed[done]
		ways, known := f.spread.Resolve(d.Entry.LastIndex())
		if !known {
			return some // the forwarder is woken once the partition layout is saved
		}
		var items []item
		if f.decoding.held == nil {
			var ok bool
			if items, ok = f.beginEntry(d, ways, now); !ok {
				return some
			}
		}
		if items == nil {
			items = f.nextItems(d)
		}
		some = true
		if items = f.ours(ways, items); f.decoding.messages.Remaining() > 0 {
			f.enterStep(&d.Entry, items)
			continue
		}
		f.finishEntry(&d.Entry, items, now)
		done++
	}
	return some
}

// wantsMessages reports whether the window has room for more items.
func (f *forwarder) wantsMessages() bool {
	w, most := &f.line.window, f.up.o.WindowMessages
	switch {
	case w.empty(), f.line.starved && w.newest().last < f.line.wanted:
		return true
	case f.decoding.held != nil && (f.session == nil || !f.decoding.charged || len(w.all()) >= most):
		return false
	}
	return w.bytes < f.windowBytes()
}

// beginEntry starts decoding an entry. It returns an item if the entry is forwarded or
// dead-lettered without being decoded, and false if it has to wait for memory or for its
// schema.
func (f *forwarder) beginEntry(d *edge.Delivery, ways shard.Layout, now time.Time) (items []item, ok bool) {
	e := &d.Entry
	var m wire.Message
	var header entryHeader
	err := m.ParseStored(e.Data)
	h := f.hold(d)
	forward := err == nil && !m.LocalOnly && !e.Meta.Downlink
	if forward && !(f.readSchema(e, &header, now) && f.takeMemory(h, e, &m, now)) {
		return nil, false
	}
	f.begin(e)
	f.decoding = decoding{held: h, header: header, charged: d.Lease.Bytes() >= cost(e), permits: unacked(d)}
	settled := e.LastIndex() < f.line.plan.next // it was read again for the sake of an earlier chunk
	switch {
	case forward:
		items = f.openEntry(h, e, &m)
	case e.Meta.Downlink: // it came from the cloud, so forwarding it would create a loop
		f.counts.returned.Add(int64(unacked(d)))
	case err != nil:
		items = h.whole(e, "its metadata is malformed: "+err.Error())
	case !settled && ways.Owns(f.strand, e.Index, nil, nil) && (!e.Meta.Chunk.IsChunk() || e.Meta.Chunk.Last()):
		if n := int64(unacked(d)); f.counts.localOnly.Add(n) == n {
			f.up.o.Logger.Info("messages with replication disabled are not forwarded", "topic", f.name.String(), "route", f.route.Name)
		}
	}
	if settled {
		items, f.decoding.messages = nil, wire.Iterator{}
	}
	return items, true
}

// openEntry prepares f.decoding.messages, or returns the one item that stands for the entry.
func (f *forwarder) openEntry(h *held, e *edge.Entry, m *wire.Message) []item {
	if m.ListItems > wire.MaxListItems {
		return h.whole(e, fmt.Sprintf("it has more than %d properties", wire.MaxListItems))
	}
	if m.IsChunk() && !e.Meta.Chunk.IsChunk() {
		return h.whole(e, "it is a chunk with an invalid uuid or chunk ID")
	}
	header := &f.decoding.header
	header.replicateTo, header.compressed = m.ReplicateTo(), m.Compression != 0
	header.altered.addIf(m.HasReplicatedFrom, AlteredReplicatedFrom)
	if m.EncryptionKeys > 0 {
		return f.encryptedItem(h, e, m)
	}
	if e.Meta.Chunk.IsChunk() {
		switch complete, reason := f.gather(h, e, m, f.looked); {
		case reason != "":
			return h.whole(e, reason)
		case !complete:
			return nil
		}
	}
	messages, err := f.up.unpacker.Iterate(m, f.up.o.MaxUncompressedSize)
	switch {
	case errors.Is(err, wire.ErrTooLarge) && f.exceedsMemory(m) && !m.Batch:
		return f.storedItem(h, e, m, f.memoryReason(m))
	case errors.Is(err, wire.ErrTooLarge) && f.exceedsMemory(m):
		return h.whole(e, f.memoryReason(m))
	case err != nil:
		return h.whole(e, fmt.Sprintf("it cannot be decoded: %v", err))
	case messages.Remaining() != int(e.Meta.Messages):
		return h.whole(e, fmt.Sprintf("holds %d messages, its header says %d", messages.Remaining(), e.Meta.Messages))
	}
	if m.Compression == pulsarpb.CompressionType_ZSTD && !m.Batch {
		header.zstdPayload = m.Payload
	}
	f.decoding.messages = messages
	return nil
}

// exceedsMemory reports whether an entry is too large to be decompressed.
func (f *forwarder) exceedsMemory(m *wire.Message) bool {
	return m.Compression != 0 && int64(m.UncompressedSize) > int64(f.up.o.MaxUncompressedSize)
}

func (f *forwarder) memoryReason(m *wire.Message) string {
	return fmt.Sprintf("its uncompressed size of %d bytes exceeds %d, a quarter of limits.memory", m.UncompressedSize, f.up.o.MaxUncompressedSize)
}

// nextItems decodes up to decodeStep messages. It skips those that were settled before a
// restart, acknowledged by an administrator, or removed by compaction.
func (f *forwarder) nextItems(d *edge.Delivery) []item {
	items, messages := f.opened[:0], &f.decoding.messages
	for len(items) < decodeStep && messages.Next() {
		s := &messages.Message
		i := s.Index
		acked := d.AckSet != nil && (i/64 >= len(d.AckSet) || d.AckSet[i/64]&(1<<(i%64)) == 0)
		if acked || s.CompactedOut || d.Entry.Index+uint64(i) < f.line.plan.next {
			continue
		}
		items = append(items, item{msg: message{held: f.decoding.held}})
		f.fill(&items[len(items)-1], &d.Entry, s)
	}
	f.opened = items
	return items
}

// enterStep adds items of an entry that has more messages to decode. They get a held of
// their own, which owns no memory and does not move the cursor past the entry.
func (f *forwarder) enterStep(e *edge.Entry, items []item) {
	f.seen = e.Index + uint64(f.decoding.messages.Message.Index) + 1
	owner := f.decoding.held
	if len(items) > 0 {
		h := &held{
			position: e.Position, through: f.before(e.Position.Before()), left: len(items),
			publish: owner.publish, receive: owner.receive, mono: owner.mono, boot: owner.boot, producer: owner.producer,
		}
		for i := range items {
			items[i].msg.held = h
			f.line.window.add(&items[i])
		}
		f.decoding.permits -= len(items)
	}
	clear(f.opened)
}

// finishEntry adds the last items of an entry.
func (f *forwarder) finishEntry(e *edge.Entry, items []item, now time.Time) {
	h, permits := f.decoding.held, f.decoding.permits
	f.decoding = decoding{}
	if w := &f.line.window; len(items) == 0 && !w.empty() {
		if last := w.newest().msg.held; last.position == h.position { // an earlier step still uses the memory
			last.grant, last.more, last.oversized = h.grant, h.more, h.oversized
			h.grant, h.more, h.oversized = memory.Lease{}, memory.Lease{}, nil
		}
	}
	f.seen, f.reached, f.arrived = e.LastIndex()+1, e.Position, e.Meta.ReceiveTime
	f.enter(h, permits, items, now)
}

// dropPacked releases the entries that were delivered and are not completely decoded.
func (f *forwarder) dropPacked() {
	for i := range f.packed {
		h := f.decoding.held
		if i > 0 || h == nil {
			h = f.hold(&f.packed[i])
		}
		f.drop(h)
	}
	f.packed, f.decoding = nil, decoding{}
	f.up.oversized.leave(f)
}
