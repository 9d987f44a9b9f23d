package server

import (
	"hash/crc32"
	"maps"
	"slices"
	"time"

	"wayside/edge/frontend/mqtt/internal/message"
	"wayside/edge/memory"
	"wayside/edge/pattern/filter"
)

// expectationBytes is the memory of an expectation without its strings and its place in the trie.
const expectationBytes = 250

// reader is what decides which topics a session may read. It stands for a sensor beyond the end of its session,
// because a sensor with a clean session may return with another client ID.
type reader struct {
	Role      string `json:"role,omitempty"`
	Anonymous bool   `json:"anonymous,omitempty"`
	ClientID  string `json:"client,omitempty"` // set only if the ACL depends on it
	Anyone    bool   `json:"anyone,omitempty"` // it stands for the readers that memory has no room for

	// Filter is set in an awaited reader. In a stored one, "" stands for any filter.
	Filter string `json:"filter,omitempty"`
}

// receivers describes the subscriptions that have taken a command, directly or into a queue. Its zero value has none.
type receivers struct {
	readers map[string]map[reader]bool // by filter; a shared subscription counts as anyone
	clients []uint32                   // see clientKey
	direct  []*subscription            // those that have taken it without a queue
}

// receiversLocked returns the receivers of a command that has just been routed to the connected subscriptions.
func (s *Server) receiversLocked(m *message.Message, connected []*subscription) receivers {
	r := receivers{readers: map[string]map[reader]bool{}}
	add := func(sub *subscription) {
		if r.readers[sub.filter] == nil {
			r.readers[sub.filter] = map[reader]bool{}
		}

		if sub.group != nil {
			r.readers[sub.filter][reader{Anyone: true}] = true
			return
		}

		r.readers[sub.filter][sub.session.readerLocked()] = true
		r.clients = append(r.clients, sub.session.clientKey())
	}

	for _, sub := range connected {
		add(sub)
		if sub.group == nil && sub.isDirect(m) {
			r.direct = append(r.direct, sub)
		}
	}

	if m.QoS > 0 {
		for _, sub := range s.queues.Subscribers(m.Topic) {
			add(sub.(*subscription))
		}
	}

	return r
}

// isDirect reports whether only the present connection can deliver m for the subscription.
func (sub *subscription) isDirect(m *message.Message) bool {
	return sub.session.conn != nil && (!sub.session.persistent || sub.For(m).QoS == 0)
}

// clientKey stands for the session's client ID, which can be long or secret.
func (sess *session) clientKey() uint32 { return crc32.ChecksumIEEE([]byte(sess.clientID)) }

func (r receivers) exist() bool { return len(r.readers) > 0 }

// areLoggers reports whether clients have taken the command only because they take every message.
func (r receivers) areLoggers() bool { return len(r.readers) == 1 && r.readers["#"] != nil }

// satisfy reports whether a command needs no further delivery to the reader with an interest. That is so if the reader
// has it, or if it is probably a logger, because a subscriber with a narrower filter has it.
func (r receivers) satisfy(in interest) bool {
	if in.Reader.Anyone {
		return r.exist()
	}

	return r.haveNarrower(in.Filter) || r.readers[in.Filter][in.Reader] || r.readers[in.Filter][reader{Anyone: true}]
}

// haveNarrower reports whether a receiver has a filter that matches only a part of the topics of f.
func (r receivers) haveNarrower(f string) bool {
	for other := range r.readers {
		if other != f && filter.Covers(f, other) {
			return true
		}
	}

	return false
}

func (sess *session) readerLocked() reader {
	r := reader{Role: sess.role, Anonymous: sess.anonymous}
	if list := sess.aclLocked(); list != nil && list.UsesClientID() {
		r.ClientID = sess.clientID
	}

	return r
}

// mayReadLocked reports whether a reader could receive the messages with a topic name if it returned now.
func (s *Server) mayReadLocked(r reader, name string) bool {
	absent := &session{srv: s, role: r.Role, anonymous: r.Anonymous, clientID: r.ClientID}
	return r.Anyone || absent.mayReadLocked(name) || absent.permissionsLocked().inDoubt
}

// interest is a reader's topic filter. It is also the record of an expectation.
type interest struct {
	Filter string `json:"filter"`
	Reader reader `json:"reader"`
	// Client is a session.clientKey, or 0 for any client of the reader. A subscription has an interest of each kind:
	// a client ID distinguishes the clients that share a user, but a sensor need not keep it.
	Client uint32 `json:"clientKey,omitempty"`
}

func (in interest) bytes() int64 {
	return expectationBytes + filter.TrieBytes(in.Filter) +
		int64(len(in.Filter)+len(in.Reader.Role)+len(in.Reader.ClientID))
}

// expectation says that a sensor is expected to subscribe to a filter again.
type expectation struct {
	interest
	recordID uint64        // 0 if it has no record
	seenAt   time.Duration // on commandStore.now
	// fromLastRun is set until the sensor returns, or a command waits for it. Such an expectation outlasts commandWait,
	// because the link to the cloud can return long after the start. Its record does not.
	fromLastRun bool
}

// expectedFilters remembers the recent subscriptions for which no queue keeps commands. A record is written when a
// filter or its client ID first appears, and deleted commandWait after its last use, so a sensor that reconnects with
// the same ID writes nothing.
type expectedFilters struct {
	srv        *Server
	byInterest map[interest]*expectation
	peak       int // see memory.ShrinkMap
	trie       filter.Trie[*expectation]
	memory     memory.Charge
}

// noteLocked records that a subscription exists at this moment. It reports whether its filter is new for its reader.
func (ef *expectedFilters) noteLocked(sub *subscription, now time.Duration) (added bool) {
	s := ef.srv
	hasQueue := sub.session.persistent && sub.QoS > 0 && sub.session.expiry >= commandWait
	if hasQueue || s.opts.MayGetCommands == nil || !s.opts.MayGetCommands(sub.filter) {
		return false
	}

	in := interest{Filter: sub.filter, Reader: sub.session.readerLocked()}
	added = ef.renewLocked(in, now)
	if sub.group == nil { // any member takes the commands of a group
		in.Client = sub.session.clientKey()
		ef.renewLocked(in, now)
	}

	return added
}

// renewLocked records that an interest exists at this moment. It reports whether that has added a record.
func (ef *expectedFilters) renewLocked(in interest, now time.Duration) (added bool) {
	e := ef.findOrAddLocked(in)
	if e == nil {
		return false
	}

	e.seenAt = now
	e.fromLastRun = false
	if e.recordID != 0 {
		return false
	}

	e.recordID = newID()
	ef.srv.putState(expectedPrefix+formatID(e.recordID), e.interest)

	return true
}

// findOrAddLocked returns the expectation for an interest. If memory has no room for it, the result is one that makes
// all commands wait. For the interest of one client it is nil instead, as soon as half of that memory is in use.
func (ef *expectedFilters) findOrAddLocked(in interest) *expectation {
	limit := ef.srv.broker.Memory().Budget().MQTTExpectedFilters
	switch needed := ef.memory.Bytes() + in.bytes(); {
	case ef.byInterest[in] != nil:
	case in.Client != 0 && needed > limit/2:
		return nil
	case needed > limit:
		in = interest{Filter: "#", Reader: reader{Anyone: true}}
	}

	e := ef.byInterest[in]
	if e == nil {
		e = &expectation{interest: in}
		ef.byInterest[in] = e
		ef.trie.Add(in.Filter, e)
		ef.memory.Set(ef.memory.Bytes() + in.bytes())
	}

	return e
}

// restoreLocked adds the expectation of a record. It returns false if the record is not needed.
func (ef *expectedFilters) restoreLocked(id uint64, in interest, now time.Duration) bool {
	e := ef.findOrAddLocked(in)
	if e == nil || e.recordID != 0 {
		return false
	}

	e.recordID = id
	e.seenAt = now
	e.fromLastRun = true

	return true
}

// awaitLocked returns the readers and the keys of the clients for which a command with a topic name has to wait, each
// once.
func (ef *expectedFilters) awaitLocked(name string, got receivers, now time.Duration) ([]reader, []uint32) {
	readers := map[reader]bool{}
	clients := map[uint32]bool{}
	for _, e := range ef.trie.AppendMatches(nil, name) {
		isRecent := e.fromLastRun || now-e.seenAt < commandWait
		isSatisfied := e.Client == 0 && got.satisfy(e.interest)
		if !isRecent || isSatisfied || !ef.srv.mayReadLocked(e.Reader, name) {
			continue
		}

		if e.fromLastRun {
			e.fromLastRun = false
			e.seenAt = now
		}

		if e.Client != 0 {
			clients[e.Client] = true
			continue
		}

		awaited := e.Reader
		awaited.Filter = e.Filter
		readers[awaited] = true
	}

	for _, key := range got.clients {
		delete(clients, key)
	}

	return slices.Collect(maps.Keys(readers)), slices.Collect(maps.Keys(clients))
}

// forgetOldLocked removes what has not been noted for commandWait.
func (ef *expectedFilters) forgetOldLocked(now time.Duration) {
	for in, e := range ef.byInterest {
		if now-e.seenAt < commandWait {
			continue
		}

		if e.recordID != 0 {
			ef.srv.state.Delete(expectedPrefix + formatID(e.recordID))
			e.recordID = 0
		}

		if !e.fromLastRun {
			delete(ef.byInterest, in)
			ef.trie.Remove(in.Filter, e)
			ef.memory.Set(ef.memory.Bytes() - in.bytes())
		}
	}

	ef.byInterest = memory.ShrinkMap(ef.byInterest, &ef.peak)
}
