package uplink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/wire"
)

// Limits of a read-back.
const (
	readWindows  = 4 // bytes of other producers' entries, in send windows
	readReceipts = 3 // duration, in receipt timeouts
	readTries    = 5 // failed attempts before the result counts as inconclusive
	maxReadBacks = 2 // at the same time; each has a connection and holds one entry
)

// sightingCost is what each message of a rival adds to the bytes read. It bounds the memory of a
// result however well the messages were compressed.
const sightingCost = 128

// question describes a read-back: which unconfirmed messages does the cloud topic hold?
type question struct {
	topic    string
	last     place    // a confirmed entry that precedes them; zero to read from the earliest entry
	first    uint64   // index of the oldest message in doubt
	from, to uint64   // half-open range of the indexes in doubt
	ordered  bool     // no message in doubt can precede first in the cloud topic
	names    []string // producer names under which they may have been sent
	producer string   // the session's producer name
	highest  int64    // sequence ID of the last entry of producer, if that is in doubt; else noSequence
	birth    string   // the local topic's birth ID; empty if the route adds no origin property
	rival    bool     // a copy of the store may have sent them, or other messages with their indexes
	bytes    int      // limit on what is read beside the messages in doubt
}

// finding is the result of a read-back.
type finding struct {
	there map[uint64]sighting
	why   string // why messages that were not found may be in the cloud too; empty if they are not
	err   error  // the read-back failed and may be retried
}

// errNotReadable means that the cloud has accepted an entry that it does not deliver yet.
var errNotReadable = errors.New("the last entry that the cloud has accepted is not readable yet")

// scan evaluates the entries of a cloud topic, in order.
type scan struct {
	*question
	decode func(*wire.Message, func(wire.SingleMessage) error) error

	there      map[uint64]sighting
	ahead      uint64 // one past the highest index found under our own names
	read       int    // bytes that count against the limit
	anchored   bool   // nothing in doubt can precede the entries that were read
	sawHighest bool
	damaged    error // an entry with messages of this topic could not be decoded
}

// visit evaluates the next entry and reports whether more are needed.
func (s *scan) visit(at place, entry []byte) bool {
	s.anchored = s.anchored || at == s.last
	s.read += entryCost + len(entry)
	if m, err := wire.ParseMessage(entry); err == nil {
		own := slices.Contains(s.names, string(m.ProducerName))
		if own { // bounded by the windows that were sent, whatever the settings were then
			s.read -= len(entry)
		}
		if own || s.rival {
			s.open(&m, own)
		}
		s.sawHighest = s.sawHighest || string(m.ProducerName) == s.producer && m.SequenceID == s.highest
	}
	return !s.complete() && s.read <= s.bytes
}

// complete reports whether later entries cannot add to the result.
func (s *scan) complete() bool {
	return s.sawHighest && !s.rival || uint64(len(s.there)) == s.to-s.from
}

// open records the messages of an entry. Those of a rival are recorded with a fingerprint.
func (s *scan) open(m *wire.Message, own bool) {
	if own && (!m.Batch || m.EncryptionKeys > 0) {
		s.record(uint64(m.SequenceID), trace{})
		return
	}
	visit := func(single wire.SingleMessage) error {
		index, marked := s.origin(&single)
		switch {
		case own && marked:
			s.record(index, trace{})
		case own:
			s.record(uint64(single.SequenceID), trace{})
		case marked:
			s.read += sightingCost
			s.record(index, traceOf(string(single.Key), single.Payload, single.EventTime))
		}
		return nil
	}
	err := s.decode(m, visit)
	if err == nil {
		return
	}
	// The header of a batch has the properties of its first message.
	header, _ := m.AsSingle() // without properties if it fails
	switch _, marked := s.origin(&header); {
	case marked && m.EncryptionKeys > 0 && !m.Batch: // the ciphertext is forwarded as it is stored
		_ = visit(header) // it never fails
	case marked || own:
		s.damaged = err
	}
}

// origin returns the index in a message's origin property, if that names this topic or one that it
// was restored from.
func (s *scan) origin(single *wire.SingleMessage) (uint64, bool) {
	for _, p := range single.Properties {
		if string(p.Key) != originProperty || s.birth == "" {
			continue
		}
		birth, text, _ := strings.Cut(string(p.Value), ":")
		index, err := strconv.ParseUint(text, 10, 64)
		return index, err == nil && (birth == s.birth || edge.SameLineage(s.birth, birth))
	}
	return 0, false
}

func (s *scan) record(index uint64, t trace) {
	own := t == trace{}
	s.anchored = s.anchored || index == s.first && s.ordered
	if _, seen := s.there[index]; index >= s.from && index < s.to && (own || !seen) {
		s.there[index] = sighting{trace: t, late: own && index+1 < s.ahead}
	}
	if own {
		s.ahead = max(s.ahead, index+1)
	}
}

// result concludes a scan. err is the error that ended it, or nil.
func (s *scan) result(err error) finding {
	f := finding{there: s.there}
	switch {
	case errors.Is(err, errReadDenied):
		f.why = "the cloud does not allow reading the topic; grant this role the consume permission"
	case err != nil:
		f.err = err
	case s.damaged != nil:
		f.why = "an entry in the cloud topic cannot be decoded: " + s.damaged.Error()
	case uint64(len(s.there)) == s.to-s.from && !s.rival:
	case s.read > s.bytes && !s.complete():
		f.why = fmt.Sprintf("the cloud topic has more than %d KiB to read", s.bytes>>10)
	case !s.anchored && s.last == place{}:
		f.why = "no earlier message was confirmed, and the cloud topic may have discarded entries"
	case !s.anchored:
		f.why = "the cloud topic no longer holds the last confirmed message; give it a retention policy"
	case s.highest != noSequence && !s.sawHighest && !s.complete():
		f.err = errNotReadable
	}
	return f
}

// ask reads the cloud topic. It blocks until it has a result or ctx ends.
func (u *Uplink) ask(ctx context.Context, q *question) finding {
	if q.rival && q.birth == "" {
		return finding{why: "the route has provenance: none, so messages from a copy of this store cannot be recognized"}
	}
	select {
	case u.readBacks <- struct{}{}:
		defer func() { <-u.readBacks }()
	case <-ctx.Done():
		return finding{err: ctx.Err()}
	}
	ctx, cancel := context.WithTimeout(ctx, readReceipts*u.o.ReceiptTimeout)
	defer cancel()
	s := newScan(q, u.entries.Open)
	visit := func(at remote.MessageID, entry []byte) bool { return s.visit(place{at.Ledger, at.Entry}, entry) }
	return s.result(markDenied(u.link.ReadTail(ctx, u.entries, q.topic, remote.MessageID{Ledger: q.last.ledger, Entry: q.last.entry}, visit)))
}

// question returns the read-back that the session needs. The caller sets birth and bytes.
func (r *recovery) question() *question {
	q := &question{
		topic: r.p.session.target, last: r.p.plan.last, first: r.oldest(), from: r.p.plan.next, to: r.doubtEnd(),
		ordered: r.p.plan.until == 0 || r.p.plan.last == place{}, names: r.names(), rival: r.p.plan.rival,
		producer: r.p.session.producer, highest: noSequence,
	}
	if r.highest >= r.p.sequenceID(q.first) {
		q.highest = r.highest
	}
	return q
}

// readBack starts a read-back. The session stays open meanwhile: while it holds the producer
// name, no earlier connection can add entries under that name.
func (se *sender) readBack() {
	s, q := se.session, se.f.line.recovery.question()
	q.bytes = readWindows * flow.MaxGrowth * se.f.up.o.WindowBytes
	if se.f.route.Provenance != ProvenanceNone {
		q.birth = se.f.birth
	}
	se.f.up.wg.Go(func() {
		se.f.post(event{what: readBackDone, session: s, found: new(se.f.up.ask(s.ConnContext(), q))})
	})
}

// learn applies the result of a read-back, or ends the session to retry it.
func (se *sender) learn(a *finding, now time.Time) {
	if se.session.ConnectionLost() { // sessionLost follows; this does not count as an attempt
		return
	}
	if a.err != nil {
		a.why = "failed to read the cloud topic: " + se.f.up.link.Redact(a.err.Error())
		if se.asked++; se.asked < readTries {
			se.fail(remote.ClassUnreachable, a.why, now)
			return
		}
	}
	se.asked = 0
	log := se.f.up.o.Logger.With("topic", se.f.name.String(), "route", se.f.route.Name,
		"from", se.f.line.plan.next, "to", se.f.line.recovery.doubtEnd()-1, "found", len(a.there))
	se.f.line.recovery.found(a.there, a.why == "")
	se.f.line.plan.contact = se.f.up.broker.Clock().Now()
	if a.why == "" {
		log.Info("read back the cloud topic; resending only the unconfirmed messages that are missing")
		return
	}
	log.Warn("read-back is inconclusive; unconfirmed messages are delivered at least once", "reason", a.why)
}

// entryCost is what each entry adds to the bytes read.
const entryCost = 64

// errReadDenied means that the cloud does not permit reading the topic, so retrying is useless.
var errReadDenied = errors.New("reading the cloud topic is denied")

// newScan returns a scan for q. decode calls its second argument for each message of an entry.
func newScan(q *question, decode func(*wire.Message, func(wire.Single) error) error) *scan {
	return &scan{question: q, decode: decode, there: map[uint64]sighting{}}
}

// markDenied replaces an authentication or authorization error by errReadDenied.
func markDenied(err error) error {
	if err != nil && (remote.Classify(err) == remote.ClassCredentials || strings.Contains(err.Error(), "AuthorizationError")) {
		return errReadDenied
	}
	return err
}
