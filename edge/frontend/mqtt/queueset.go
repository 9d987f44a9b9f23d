package mqtt

import (
	"encoding/binary"
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/frontend/mqtt/internal/seqlist"
	"wayside/edge/memory"
)

// queueSet holds all queues, and the one log in which they share their messages. A message is copied to
// that log once, and gets a sequence number. A queue is a cursor in the sequence numbers of its feeds.
type queueSet struct {
	feedIndex
	srv    *Server
	all    map[uint64]*queue
	memory memory.Charge

	log, cursors edge.Log // nil until they are open
	copied       []int64  // each log's highest sequence ID before the server started
	nextSeq      int64    // the sequence number of the next copy
	durableSeq   int64    // the copies below it are durable
	end          int64    // index in the log after the last durable entry

	pending   []*queuedCopy // not durable yet
	submitted int           // leading elements of pending that the log has
	refused   int           // how many of those it has refused
	failure   error         // why opening or appending has failed; maintenance retries
	copying   int64         // bytes of pending
	overflow  []*feed       // the volatile feeds that take the message that is being routed

	earlySlots int // the sum over all queues

	space      queueSpace
	isRestored bool // the index is complete

	undecodable int64 // logs and indexes that were dropped at the start because they are corrupt
	absent      int64 // open entries of queues without a consumer, as of the last maintenance
	changed     bool  // maintenance may have something to do
}

func newQueueSet(s *Server) queueSet {
	return queueSet{
		feedIndex: feedIndex{feeds: map[feedKey]*feed{}, audiences: map[uint64]*audience{}, activations: 1},
		srv:       s, all: map[uint64]*queue{}, memory: s.broker.Memory().Pinned().NewCharge(),
		space: queueSpace{limit: s.opts.QueueQuota}, changed: true,
	}
}

// createLocked returns a queue for a session or a group.
func (qs *queueSet) createLocked(id uint64, sess *session, g *group) *queue {
	q := &queue{srv: qs.srv, id: id, session: sess, group: g, uncertainEnd: firstSeq}
	qs.all[id] = q
	q.active = q.hasConsumer()
	return q
}

// deleteLocked discards a queue with its backlog. q may be nil.
func (qs *queueSet) deleteLocked(q *queue) {
	if q == nil {
		return
	}
	q.closed, qs.changed = true, true
	delete(qs.all, q.id)
	for _, l := range q.links {
		qs.removeLink(l)
	}
	for _, sl := range q.ready {
		sl.unloadLocked(&qs.srv.buffers)
	}
	q.links, q.replay, q.ready, q.open, q.behind = nil, nil, nil, nil, false
	if q.stored {
		qs.cursors.DeleteCursor(formatID(q.id), func(error) {}) // the next start deletes it otherwise
	}
}

// routeLocked copies a QoS 1 or 2 message for the subscriptions that have a link.
// It reports whether any queue matches.
func (qs *queueSet) routeLocked(m *message, src source) bool {
	// Copy 0 is the only one of its message. The copies from 1 on are those of replayLocked.
	if qs.hasCopied(src, 1<<copyBits-1) || qs.hasCopied(src, 0) && !qs.hasCopied(src, 1) {
		return true
	}
	var sender *queue
	if sess := qs.srv.sessions.find(m.sender); sess != nil {
		sender = sess.queue
	}
	a := qs.matchLocked(m.Topic, sender, false)
	if a == nil || src.isReplay() && qs.replayLocked(m, src, a) {
		return a != nil
	}
	qs.appendLocked(m, a, src, 0, copyMatched, binary.AppendUvarint(nil, a.sender))
	return true
}

// replayLocked handles a replayed message that some links of its audience must not get, because it precedes
// their subscription. It addresses it to the others. It returns false if there is no such link.
func (qs *queueSet) replayLocked(m *message, src source, a *audience) bool {
	var links []*link
	refused := false
	for _, f := range a.feeds {
		for _, l := range f.links {
			switch {
			case l.sub == nil || l.skips(a):
			case l.sub.since.covers(src.router.log, src.position):
				refused = true
			default:
				links = append(links, l)
			}
		}
	}
	if !refused && !qs.hasCopied(src, 1) {
		return false
	}
	var feeds []*feed
	for sortByQueue(links); len(links) > 0; {
		var own []*link
		own, links = cutQueue(links)
		for _, options := range deliveriesOf(own, m) {
			feeds = append(feeds, qs.directFeed(own[0].queue, options))
		}
	}
	number := 0
	for part := range slices.Chunk(feeds, maxAddressees) {
		number++
		if !qs.hasCopied(src, number) {
			qs.addressLocked(m, part, src, number)
		}
	}
	return true
}

// addressLocked copies m for direct feeds, all of which are volatile or none.
func (qs *queueSet) addressLocked(m *message, feeds []*feed, src source, number int) {
	if feeds[0].isVolatile() {
		qs.appendLocked(m, qs.audienceOf(feeds, 0), src, number, copyUnlisted, nil)
		return
	}
	var addressees []byte
	for _, f := range feeds {
		addressees = f.options.append(binary.AppendUvarint(addressees, f.queue.id))
	}
	qs.appendLocked(m, qs.audienceOf(feeds, 0), src, number, copyAddressed, addressees)
}

// addOverflowLocked notes a delivery that does not fit into its session's outbox. All such deliveries of
// one message share the copy that flushOverflowLocked makes.
func (qs *queueSet) addOverflowLocked(q *queue, d delivery) {
	f := qs.directFeed(q, d.deliveryOptions)
	if i := f.scratch; i >= 0 && i < int64(len(qs.overflow)) && qs.overflow[i] == f { // a shared subscription delivers it too
		if d.qos == 0 && qs.space.isShort { // a copy for each of thousands of subscriptions would outrun the compaction
			q.countDropLocked(dropQueueFull, 1)
		} else {
			qs.addressLocked(d.msg, []*feed{f}, source{}, 0)
		}
		return
	}
	f.scratch, qs.overflow = int64(len(qs.overflow)), append(qs.overflow, f)
}

func (qs *queueSet) flushOverflowLocked(m *message) {
	if len(qs.overflow) > 0 {
		qs.addressLocked(m, qs.overflow, source{}, 0)
		clear(qs.overflow)
		qs.overflow = qs.overflow[:0]
	}
}

// appendLocked adds a copy of m for an audience. number distinguishes several copies of a stored message.
func (qs *queueSet) appendLocked(m *message, a *audience, src source, number int, kind byte, details []byte) {
	qs.changed = true
	if src.router == nil && qs.congested() && qs.stalled() { // only a stored message can wait until the store recovers
		qs.visits++
		for _, f := range a.feeds {
			for _, l := range f.links {
				if !l.isClosed() && !l.skips(a) && l.queue.visit != qs.visits {
					l.queue.visit = qs.visits
					l.queue.countDropLocked(dropQueueFull, 1)
				}
			}
		}
		return
	}
	c := &queuedCopy{msg: m, audience: a, entry: newCopyEntry(kind, qs.nextSeq, details, m.encode())}
	if src.router != nil {
		meta := &c.entry.Meta
		c.entry.Sequenced, meta.Producer = true, src.router.incarnation
		meta.SequenceID, meta.HighestSequenceID = src.sequence(number), src.sequence(number)
	}
	qs.enqueueLocked(c)
	a.messages.Add(seqlist.Entry{Seq: c.seq, At: c.at, Size: storedSize(c.entry.Data)})
	qs.offerToQueuesLocked(c, (*queue).offerEarlyLocked)
}

// offerToQueuesLocked calls offer for each queue of a copy that has a consumer, with that queue's links.
func (qs *queueSet) offerToQueuesLocked(c *queuedCopy, offer func(*queue, *queuedCopy, []*link)) {
	for links := qs.activeLinks(c.audience, c.seq); len(links) > 0; {
		var own []*link
		own, links = cutQueue(links)
		offer(own[0].queue, c, own)
	}
}

// stalled reports whether the store refuses copies.
func (qs *queueSet) stalled() bool { return qs.failure != nil }

// congested reports whether routing has to wait until copies are durable. If a compaction is behind, routing gets a
// quarter of the bytes of its step. A flood would otherwise add dead entries faster than it frees them, and fill the store.
func (qs *queueSet) congested() bool {
	if qs.space.isBehind {
		return qs.copying >= qs.stepBytes()/4
	}
	return qs.copying >= 2*qs.stepBytes()
}

// stepBytes returns the size of the copies that one step of a compaction makes.
func (qs *queueSet) stepBytes() int64 { return qs.srv.broker.Memory().Limit() / 64 }

func (qs *queueSet) wakeRouters() {
	for _, l := range qs.srv.logs {
		async.Signal(l.router.wake)
	}
}
