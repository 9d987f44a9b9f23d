package dispatch

import (
	"math"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/internal/cursor"
	"wayside/edge/memory"
)

// Limits of one read. MaxReadBytes is about what a slow link accepts at once. A single larger entry
// is still read, alone.
const (
	MaxReadEntries = 100
	MaxReadBytes   = 128 << 10
	MaxReadRanges  = 32
)

// A Dispatcher decides which entries of a subscription to read and which consumer receives each.
// The implementations are SingleActive and Shared. The caller holds the subscription's lock.
type Dispatcher interface {
	// AddConsumer adds a consumer. It fails only for Key_Shared, if no hash range can be assigned.
	AddConsumer(c *Consumer) error
	// RemoveConsumer removes a consumer and makes its unacknowledged entries available to the others.
	RemoveConsumer(c *Consumer)

	// Plan returns what to read next.
	Plan(v *Bounds) Plan
	// Offer delivers, or sets aside, an entry that was read for p. The memory of a delivery is split
	// off lease. It returns false if the rest of the read must be discarded.
	Offer(v *Bounds, p *Plan, e *edge.Entry, lease *memory.Lease) bool
	// Skip moves past an entry that was read for p without delivering it.
	Skip(p *Plan, pos edge.Position)
	// SelectConsumer picks the consumer for an entry of a non-persistent topic, or nil if none can take it.
	SelectConsumer(e *edge.Entry) *Consumer

	// Acked records an acknowledgement that the cursor or a transaction has accepted.
	Acked(p edge.Position, result cursor.AckResult)
	// Drop forgets the entries in r, which were skipped, have expired or cannot be read.
	Drop(r edge.Range)
	// Redeliver handles a consumer's request to deliver the given entries again, or all of its
	// entries if ids is nil. It reports whether redelivery counts in the cursor have changed.
	Redeliver(c *Consumer, ids []edge.Position) (cursorChanged bool)
	// Return takes back a delivery that never reached the client. Its redelivery count is
	// unchanged.
	Return(c *Consumer, p edge.Position)
	// Reset forgets all deliveries, so that reading restarts at the first unacknowledged entry.
	Reset()
	// Unblocked reports whether acknowledgements since the last call have lifted a limit, so that
	// it is worth planning again.
	Unblocked() bool

	// Delivered returns the lowest edge.MaxDeliveredRanges ranges of entries that are delivered but
	// not acknowledged. The caller owns the slice.
	Delivered(ledgers edge.LedgerList) []edge.EntryRange
	// FillStats sets the dispatcher's fields of st.
	FillStats(st *edge.SubscriptionStats)
	// ReadPosition returns the position of the next read.
	ReadPosition() edge.Position
}

// Host is the subscription that owns a dispatcher. Its methods are called with the subscription's
// lock held.
type Host interface {
	// AckSet returns the messages of a batch that may still be delivered, or nil for all of them.
	AckSet(p edge.Position) []uint64
	// UnackedLimits returns the maximum number of unacknowledged messages; 0 means no limit.
	UnackedLimits() (perConsumer, perSubscription int)
	// AckMemoryFull reports whether the cursor's acknowledged ranges must not grow any further.
	AckMemoryFull() bool
	// RewindPosition returns the position from which all unacknowledged entries are read again.
	RewindPosition() edge.Position
	// Seeking reports whether the subscription is being created or moved.
	Seeking() bool
	// InvalidateRead discards the result of the read that is in progress, if any.
	InvalidateRead()
	// WakeAt requests a call of Plan at the given time.
	WakeAt(t time.Time)
}

// Bounds is the state of the topic and the clock on which a decision is based.
type Bounds struct {
	Now        time.Time
	WallMillis int64 // Unix milliseconds
	DueMillis  int64 // delayed entries that are due at or before this Unix millisecond may be delivered
	// ReceivedAt returns when the broker received an entry, if delays count from then. It may be nil.
	ReceivedAt func(*edge.EntryMetadata) int64
	Ledgers    edge.LedgerList
	Limit      edge.Position // the last position that may be read
	// CompactionHorizon is the last position that the compacted ledger covers, or nil without one.
	CompactionHorizon *edge.Position
	MessagesPerEntry  float64 // moving average
}

// EntriesFor returns how many entries to read for the given number of permits.
func (bounds *Bounds) EntriesFor(permits int) int {
	n := math.Ceil(float64(permits) / max(bounds.MessagesPerEntry, 1))
	return int(min(max(n, 1), MaxReadEntries))
}

// Plan describes the next read. There is nothing to read unless it has ranges and entries.
type Plan struct {
	Ranges        []edge.Range
	MaxEntries    int
	writableBytes int     // bytes that the consumer can take, 0 if unknown
	redelivery    bool    // the ranges are redeliveries
	Compacted     bool    // read from the compacted ledger
	ScanLedgers   []int64 // ledgers to scan for delayed entries before anything is read

	Paused        edge.PauseReason // why no new entries are read
	IgnoreAppends bool             // no consumer could take a new entry, so appends need not wake the subscription
	WakeAt        time.Time        // when to plan again at the latest; zero for never

	// Progressed is set by Offer and Skip if planning again would give a different result.
	Progressed bool
}

// MaxBytes returns the size at which the read should stop.
func (p *Plan) MaxBytes() int {
	if p.writableBytes > 0 {
		return min(p.writableBytes, MaxReadBytes)
	}

	return MaxReadBytes
}

// base is what both dispatchers have in common.
type base struct {
	host      Host
	cursor    *cursor.Cursor
	consumers []*Consumer // sorted by Compare
}

func (d *base) insertConsumer(c *Consumer) {
	i, _ := slices.BinarySearchFunc(d.consumers, c, (*Consumer).Compare)
	d.consumers = slices.Insert(d.consumers, i, c)
}

func (d *base) deleteConsumer(c *Consumer) {
	d.consumers = slices.DeleteFunc(d.consumers, func(o *Consumer) bool { return o == c })
}

// unread returns the unacknowledged ranges between from and the read limit.
func (d *base) unread(bounds *Bounds, from edge.Position) []edge.Range {
	if bounds.Limit.Less(from) {
		return nil
	}

	ranges := d.cursor.Unacked(bounds.Ledgers, from, MaxReadRanges)
	for i := range ranges {
		if bounds.Limit.Less(ranges[i].First) {
			return ranges[:i]
		}

		ranges[i].Last = edge.Min(ranges[i].Last, bounds.Limit)
	}

	return ranges
}

// pausedByAckMemory reports whether new entries must wait because acknowledged ranges have used up
// their memory. Entries that fill the first gap still pass, one read at a time: the next read is
// allowed once all of the previous one is acknowledged.
func (d *base) pausedByAckMemory(bounds *Bounds, read edge.Position) bool {
	if !d.host.AckMemoryFull() {
		return false
	}

	p, ok := d.cursor.FirstUnacked(bounds.Ledgers)

	return !ok || p.Less(read)
}

// UnackedMessages returns the number of unacknowledged messages in an entry with the given ack set.
func UnackedMessages(e *edge.Entry, ackSet []uint64) int {
	if ackSet == nil {
		return int(e.Meta.Messages)
	}

	return min(cursor.AckSetLen(ackSet), int(e.Meta.Messages))
}
