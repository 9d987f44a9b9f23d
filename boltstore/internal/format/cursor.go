package format

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"wayside/edge"
	"wayside/edge/varint"
)

// The state of a subscription consists of a header and four ascending lists. The journal stores
// it as one value. A data file stores it in two parts: the cursor (header and acknowledged
// ranges) and the pending set (the other lists). A part above MaxInlineCursor is split into pages,
// so that a change in a long list rewrites only the page that it falls into.
const (
	cursorInlineKind = 1 // first byte of a value that contains its lists
	cursorPagedKind  = 2 // first byte of a value whose lists are in pages

	MaxInlineCursor = 2 << 10
	minCursorPage   = 16 << 10
	maxCursorPage   = 64 << 10

	// maxJournalDelivered bounds the delivered ranges in a journal record, in bytes.
	maxJournalDelivered = 64 << 10
)

// The lists of a subscription. The kind is also the first byte of a page's key.
const (
	listAcked = iota + 1
	listDelivered
	listAckSets
	listRedeliveries
)

var (
	cursorLists  = []byte{listAcked}
	pendingLists = []byte{listDelivered, listAckSets, listRedeliveries}
)

func appendCursorHeader(b []byte, s *edge.CursorState) []byte {
	b = appendPosition(b, s.MarkDelete)
	b = binary.AppendUvarint(b, uint64(len(s.Properties)))
	for _, k := range slices.Sorted(maps.Keys(s.Properties)) {
		b = varint.AppendBytes(varint.AppendBytes(b, k), s.Properties[k])
	}

	return varint.AppendBytes(b, s.Attachment)
}

func (d *decoder) cursorHeader(s *edge.CursorState) {
	s.MarkDelete = d.position()
	if n := d.Count(2); n > 0 {
		s.Properties = make(map[string]string, n)
		for range n {
			k := string(d.bytes())
			s.Properties[k] = string(d.bytes())
		}
	}

	if attachment := d.bytes(); len(attachment) > 0 {
		s.Attachment = slices.Clone(attachment)
	}
}

func appendPosition(b []byte, p edge.Position) []byte {
	return binary.AppendVarint(binary.AppendVarint(b, p.Ledger), p.Entry)
}

func (d *decoder) position() edge.Position {
	return edge.Position{Ledger: d.Int(), Entry: d.Int()}
}

// appendPositionDelta appends a position as the difference from the previous one.
func appendPositionDelta(b []byte, from, to edge.Position) []byte {
	b = binary.AppendVarint(b, to.Ledger-from.Ledger)
	if to.Ledger != from.Ledger {
		from.Entry = 0
	}

	return binary.AppendVarint(b, to.Entry-from.Entry)
}

func (d *decoder) positionDelta(from edge.Position) edge.Position {
	to := edge.Position{Ledger: from.Ledger + d.Int()}
	if to.Ledger == from.Ledger {
		to.Entry = from.Entry
	}

	to.Entry += d.Int()

	return to
}

// cursorItems is a uniform view of the four lists: n items, each with a position and a payload.
type cursorItems struct {
	n   int
	at  func(i int) edge.Position
	put func(b []byte, i int) []byte // appends the payload of item i
}

// itemsOf returns the list of s of one kind.
func itemsOf(s *edge.CursorState, kind byte) cursorItems {
	switch kind {
	case listAcked:
		return rangeItems(s.IndividuallyAcked)
	case listDelivered:
		return rangeItems(s.Delivered)
	case listAckSets:
		return cursorItems{len(s.AckSets),
			func(i int) edge.Position { return s.AckSets[i].Position },
			func(b []byte, i int) []byte {
				b = binary.AppendUvarint(b, uint64(len(s.AckSets[i].Words)))
				for _, w := range s.AckSets[i].Words {
					b = binary.LittleEndian.AppendUint64(b, w)
				}

				return b
			}}
	}

	return cursorItems{len(s.RedeliveryCounts),
		func(i int) edge.Position { return s.RedeliveryCounts[i].Position },
		func(b []byte, i int) []byte { return binary.AppendUvarint(b, uint64(s.RedeliveryCounts[i].Count)) }}
}

func rangeItems(list []edge.EntryRange) cursorItems {
	return cursorItems{len(list),
		func(i int) edge.Position { return edge.Position{Ledger: list[i].Ledger, Entry: list[i].First} },
		func(b []byte, i int) []byte { return binary.AppendUvarint(b, uint64(list[i].Last-list[i].First)) }}
}

// appendLists appends some lists of s to b, and reports whether the result has at most limit
// bytes. If not, the result may be incomplete.
func appendLists(b []byte, s *edge.CursorState, kinds []byte, limit int) (_ []byte, fits bool) {
	for _, kind := range kinds {
		c := itemsOf(s, kind)
		if len(b)+c.n*minItem > limit {
			return b, false
		}

		b = c.appendItems(b, 0, c.n)
	}

	return b, len(b) <= limit
}

// appendItems appends the number of items in [from, to), followed by these items.
func (c *cursorItems) appendItems(b []byte, from, to int) []byte {
	b = binary.AppendUvarint(b, uint64(to-from))
	var last edge.Position
	for i := from; i < to; i++ {
		p := c.at(i)
		b = c.put(appendPositionDelta(b, last, p), i)
		last = p
	}

	return b
}

// minItem is the minimum size of an item: two bytes of position and one of payload.
const minItem = 3

// items reads what appendItems wrote and adds it to the state's list of that kind.
func (d *decoder) items(kind byte, s *edge.CursorState) {
	n := d.Count(minItem)
	var p edge.Position
	for range n {
		p = d.positionDelta(p)
		switch kind {
		case listAcked:
			s.IndividuallyAcked = append(s.IndividuallyAcked, edge.EntryRange{
				Ledger: p.Ledger,
				First:  p.Entry,
				Last:   p.Entry + int64(d.Uint()),
			})
		case listDelivered:
			s.Delivered = append(s.Delivered, edge.EntryRange{
				Ledger: p.Ledger,
				First:  p.Entry,
				Last:   p.Entry + int64(d.Uint()),
			})
		case listAckSets:
			s.AckSets = append(s.AckSets, edge.BatchAckSet{Position: p, Words: d.words()})
		case listRedeliveries:
			s.RedeliveryCounts = append(s.RedeliveryCounts, edge.RedeliveryCount{Position: p, Count: uint32(d.Uint())})
		}

		if d.Failed() {
			return
		}
	}
}

func (d *decoder) words() []uint64 {
	words := make([]uint64, d.Count(8))
	for i := range words {
		words[i] = d.Fixed64()
	}

	return words
}

// EncodeCursor encodes s for the journal. It reports false if s is too large for that and must
// be written to the main file. Delivered ranges have a separate, higher limit, so that they do
// not cost a transaction.
func EncodeCursor(s *edge.CursorState) (value []byte, fits bool) {
	b := appendCursorHeader(append(make([]byte, 0, 128), cursorInlineKind), s)
	b, fits = appendLists(b, s, []byte{listAcked, listAckSets, listRedeliveries}, MaxInlineCursor)
	if fits {
		b, fits = appendLists(b, s, []byte{listDelivered}, len(b)+maxJournalDelivered)
	}

	if !fits {
		return nil, false
	}

	return AppendCRC(b), true
}

// DecodeCursor is the inverse of EncodeCursor.
func DecodeCursor(v []byte) (edge.CursorState, error) {
	var s edge.CursorState
	b, err := CheckCRC(v)
	if err != nil || len(b) == 0 || b[0] != cursorInlineKind {
		return s, fmt.Errorf("cursor: %w", edge.ErrCorrupt)
	}

	d := newDecoder(b[1:])
	d.cursorHeader(&s)

	for _, kind := range []byte{listAcked, listAckSets, listRedeliveries, listDelivered} {
		d.items(kind, &s)
	}

	if err := d.err(); err != nil {
		return edge.CursorState{}, fmt.Errorf("cursor: %w", err)
	}

	return s, nil
}

// cursorPage is one page of a large state. Its key is its kind and first position.
type cursorPage struct {
	key   []byte
	value []byte
}

// encodePages splits the lists into pages. Page boundaries are content-defined, so a change in one
// page rarely moves the boundaries of others.
func encodePages(s *edge.CursorState, kinds []byte) (pages []cursorPage) {
	for _, kind := range kinds {
		c := itemsOf(s, kind)
		for from := 0; from < c.n; {
			to := from
			size := 0
			for to < c.n && size < maxCursorPage {
				size += c.itemSize(to)
				to++
				if size >= minCursorPage && isPageBoundary(c.at(to-1)) {
					break
				}
			}

			p := c.at(from)
			key := binary.BigEndian.AppendUint64([]byte{kind}, uint64(p.Ledger))
			key = binary.BigEndian.AppendUint64(key, uint64(p.Entry))
			pages = append(pages, cursorPage{key, AppendCRC(c.appendItems(nil, from, to))})
			from = to
		}
	}

	return pages
}

// itemSize estimates the encoded size of item i.
func (c *cursorItems) itemSize(i int) int {
	var buf [64]byte
	return 3 + len(c.put(buf[:0], i))
}

// isPageBoundary deterministically selects one position in 512.
func isPageBoundary(p edge.Position) bool {
	return (uint64(p.Ledger)*31+uint64(p.Entry))*0x9e3779b97f4a7c15>>55 == 0
}

// cursorPart is a cursor or a pending set as a data file stores it.
type cursorPart struct {
	value []byte
	pages []cursorPage // the pages in key order, or nil if value contains the lists
}

// encodePart encodes a header and some lists of s. The value of a paged part contains the
// number of pages and a sum of their checksums, which proves that they are complete.
func encodePart(head []byte, s *edge.CursorState, kinds []byte) cursorPart {
	if b, fits := appendLists(append([]byte{cursorInlineKind}, head...), s, kinds, MaxInlineCursor); fits {
		return cursorPart{value: AppendCRC(b)}
	}

	pages := encodePages(s, kinds)
	b := binary.AppendUvarint(append([]byte{cursorPagedKind}, head...), uint64(len(pages)))

	return cursorPart{AppendCRC(binary.LittleEndian.AppendUint64(b, sumPages(pages))), pages}
}

// fingerprint identifies the content of p. It is 0 only for a part that does not exist.
func (p cursorPart) fingerprint() uint64 {
	if len(p.value) < 4 {
		return 0
	}

	return 1 + uint64(binary.LittleEndian.Uint32(p.value[len(p.value)-4:]))
}

func sumPages(pages []cursorPage) (sum uint64) {
	for _, p := range pages {
		sum += uint64(binary.LittleEndian.Uint32(p.value[len(p.value)-4:]))
	}

	return sum
}

// decode adds the lists of p to s. readHead reads the header.
func (p cursorPart) decode(s *edge.CursorState, kinds []byte, readHead func(*decoder)) error {
	b, err := CheckCRC(p.value)
	if err != nil || len(b) == 0 || !slices.Contains([]byte{cursorInlineKind, cursorPagedKind}, b[0]) {
		return edge.ErrCorrupt
	}

	d := newDecoder(b[1:])
	readHead(&d)
	if b[0] == cursorInlineKind {
		for _, kind := range kinds {
			d.items(kind, s)
		}

		return d.err()
	}

	if n, sum := d.Uint(), d.Fixed64(); d.err() != nil || n != uint64(len(p.pages)) || sum != sumPages(p.pages) {
		return edge.ErrCorrupt
	}

	for _, page := range p.pages {
		v, err := CheckCRC(page.value)
		if err != nil || len(page.key) == 0 || !slices.Contains(kinds, page.key[0]) {
			return edge.ErrCorrupt
		}

		d := newDecoder(v)
		d.items(page.key[0], s)
		if d.err() != nil {
			return edge.ErrCorrupt
		}
	}

	return nil
}

// ErrPendingLost accompanies an intact cursor whose pending set is missing or corrupt. The
// cursor is usable: the subscription only receives acknowledged parts of batches again, and its
// redelivery counts restart.
var ErrPendingLost = errors.New("pending set is corrupt")

// cursorKey returns the key of a subscription. bbolt has no empty keys, so an empty name is
// escaped with a zero byte, and so is a name that starts with one.
func cursorKey(name string) []byte {
	if name == "" || name[0] == 0 {
		name = "\x00" + name
	}

	return []byte(name)
}

// PutCursor writes the cursor and the pending set of a subscription into the bucket of a topic.
// The cursor contains the fingerprint of the pending set, so that a mismatch is detected.
func PutCursor(b *bbolt.Bucket, topic uint64, name string, s *edge.CursorState) error {
	var pending cursorPart
	if len(s.Delivered)+len(s.AckSets)+len(s.RedeliveryCounts) > 0 {
		pending = encodePart(nil, s, pendingLists)
	}

	cursor := encodePart(binary.AppendUvarint(appendCursorHeader(nil, s), pending.fingerprint()), s, cursorLists)
	if err := putPart(b, topic, BucketPending, cursorKey(name), pending); err != nil {
		return err
	}

	return putPart(b, topic, BucketCursors, cursorKey(name), cursor)
}

// DeleteCursor deletes the cursor and the pending set of a subscription from the bucket of a topic.
func DeleteCursor(b *bbolt.Bucket, name string) error {
	return errors.Join(DeleteKey(b.Bucket(BucketCursors), cursorKey(name)),
		DeleteKey(b.Bucket(BucketPending), cursorKey(name)))
}

// putPart writes p as a value, or as a bucket if it has pages. It deletes an empty p.
func putPart(b *bbolt.Bucket, topic uint64, bucket, key []byte, p cursorPart) error {
	b, err := EnsureBucket(b, bucket)
	if err != nil {
		return err
	}

	if p.pages == nil {
		if err := DeleteKey(b, key); err != nil || p.value == nil {
			return err
		}

		return PutValue(b, key, KeyCRC(topic, slices.Concat(bucket, key), p.value))
	}

	if b, err = EnsureBucket(b, key); err != nil {
		return err
	}

	if err := putPages(b, p.pages); err != nil {
		return err
	}

	return PutValue(b, keyHead, KeyCRC(topic, slices.Concat(bucket, key), p.value))
}

// putPages writes the pages that have changed, each in a separate bucket, and deletes obsolete
// pages.
func putPages(b *bbolt.Bucket, pages []cursorPage) error {
	obsolete := map[string]bool{}
	if err := b.ForEachBucket(func(k []byte) error { obsolete[string(k)] = true; return nil }); err != nil {
		return err
	}

	for _, p := range pages {
		delete(obsolete, string(p.key))
		if bytes.Equal(GetValue(b.Bucket(p.key), KeyValue), p.value) {
			continue
		}

		page, err := EnsureBucket(b, p.key)
		if err != nil {
			return err
		}

		if err := PutValue(page, KeyValue, p.value); err != nil {
			return err
		}
	}

	for key := range obsolete {
		if err := b.DeleteBucket([]byte(key)); err != nil {
			return err
		}
	}

	return nil
}

// readPart is the inverse of putPart. It leaves the detection of missing data to decode.
func readPart[B BucketReader[B]](b B, topic uint64, bucket, key []byte) (p cursorPart) {
	b = LookupBucket(b, bucket)
	p.value = GetValue(b, key)
	if p.value == nil {
		paged := LookupBucket(b, key)
		p.value = GetValue(paged, keyHead)
		_ = ForEach(paged, func(k, _ []byte) {
			if v := GetValue(paged.Bucket(k), KeyValue); len(v) >= 4 {
				p.pages = append(p.pages, cursorPage{k, v})
			}
		})
	}

	p.value = UnkeyCRC(topic, slices.Concat(bucket, key), p.value)

	return p
}

// EachCursor visits the subscriptions in the bucket of a topic. A corrupt one comes with an
// empty state and edge.ErrCorrupt, or with a partial state and ErrPendingLost.
func EachCursor[B BucketReader[B]](b B, topic uint64, visit func(name string, s edge.CursorState, err error)) error {
	return ForEach(LookupBucket(b, BucketCursors), func(k, _ []byte) {
		s, err := readCursor(b, topic, k)
		visit(strings.TrimPrefix(string(k), "\x00"), s, err)
	})
}

func readCursor[B BucketReader[B]](b B, topic uint64, key []byte) (s edge.CursorState, err error) {
	var fingerprint uint64
	err = readPart(b, topic, BucketCursors, key).decode(&s, cursorLists, func(d *decoder) {
		d.cursorHeader(&s)
		fingerprint = d.Uint()
	})
	if err != nil {
		return edge.CursorState{}, fmt.Errorf("cursor: %w", err)
	}

	if fingerprint == 0 {
		return s, nil
	}

	whole := s
	pending := readPart(b, topic, BucketPending, key)
	if pending.fingerprint() != fingerprint || pending.decode(&whole, pendingLists, func(*decoder) {}) != nil {
		return s, ErrPendingLost
	}

	return whole, nil
}

// EachNewestCursor is like EachCursor, but prefers the encoded states in newer, which come from
// the journal. A nil state there marks a deleted cursor.
func EachNewestCursor[B BucketReader[B]](
	b B, topic uint64, newer map[string][]byte, visit func(name string, c edge.CursorState, err error),
) error {
	for name, value := range newer {
		if value != nil { // nil marks a deleted cursor
			c, err := DecodeCursor(value)
			visit(name, c, err)
		}
	}

	return EachCursor(b, topic, func(name string, c edge.CursorState, err error) {
		if _, ok := newer[name]; !ok {
			visit(name, c, err)
		}
	})
}

// CursorMark is the durable mark-delete position of a subscription.
type CursorMark struct {
	Name       string
	MarkDelete edge.Position
	End        edge.Position // see edge.CursorEnd; not part of a topic header
	Large      bool          // the state is too large to be written with every commit
}

// NewCursorMark returns the mark of a cursor.
func NewCursorMark(name string, s *edge.CursorState, large bool) CursorMark {
	return CursorMark{name, s.MarkDelete, edge.CursorEnd(s.Properties), large}
}

// FindCursorMark searches marks, which must be sorted by name, like slices.BinarySearch.
func FindCursorMark(marks []CursorMark, name string) (int, bool) {
	return slices.BinarySearchFunc(marks, name, func(m CursorMark, name string) int {
		return strings.Compare(m.Name, name)
	})
}

// BacklogOf returns the entries that the cursors hold.
func BacklogOf(marks []CursorMark) edge.Backlog {
	held := edge.NoBacklog()
	for i := range marks {
		held.Add(marks[i].MarkDelete, marks[i].End)
	}

	return held
}
