package plan

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/wire"
)

// foundMessageCost is added to the bytes read for each message from a conflicting sender. It bounds
// the memory of a result regardless of compression.
const foundMessageCost = 128

// ReadBackQuery describes a read-back: which unconfirmed messages does the cloud topic hold?
type ReadBackQuery struct {
	Topic       string
	Start       MessageID // a confirmed entry that precedes them; zero to read from the earliest entry
	first       uint64    // index of the oldest message in doubt
	from, To    uint64    // half-open range of the indexes in doubt
	ordered     bool      // no message in doubt can precede first in the cloud topic
	names       []string  // producer names under which they may have been sent
	producer    string    // the open producer's name
	highest     int64     // sequence ID of the last entry of producer, if that is in doubt; else noSequence
	Incarnation string    // the local topic's incarnation ID; empty if the route adds no origin property
	Contested   bool      // a copy of the store may have sent them, or other messages with their indexes
	MaxBytes    int       // limit on the bytes read, excluding the messages in doubt

	// OnOtherProducer, if not nil, is called for each entry that has none of the names.
	OnOtherProducer func(name string)
}

// ReadBackResult is the result of a read-back.
type ReadBackResult struct {
	Found        map[uint64]FoundMessage
	Inconclusive string // why the result does not prove that the other messages are absent; empty if it does
	Err          error  // the read-back failed and may be retried
}

// errNotReadable means that the cloud has accepted an entry that it does not deliver yet.
var errNotReadable = errors.New("the last entry that the cloud has accepted is not readable yet")

// Scan evaluates the entries of a cloud topic, in order.
type Scan struct {
	*ReadBackQuery
	decode func(*wire.Message, func(wire.SingleMessage) error) error

	found       map[uint64]FoundMessage
	storedBelow uint64 // one past the highest index found under this forwarder's names
	read        int    // bytes that count against the limit
	anchored    bool   // no message in doubt can precede the entries that were read
	sawHighest  bool
	decodeErr   error // an entry with messages of this topic could not be decoded
}

// Visit evaluates the next entry and reports whether more are needed.
func (s *Scan) Visit(at MessageID, entry []byte) bool {
	s.anchored = s.anchored || at == s.Start
	s.read += entryCost + len(entry)
	if m, err := wire.ParseMessage(entry); err == nil {
		own := slices.Contains(s.names, string(m.ProducerName))
		if own { // these are bounded by the send windows, even if the settings have changed
			s.read -= len(entry)
		} else if s.OnOtherProducer != nil {
			s.OnOtherProducer(string(m.ProducerName))
		}
		if own || s.Contested {
			s.open(&m, own)
		}
		s.sawHighest = s.sawHighest || string(m.ProducerName) == s.producer && m.SequenceID == s.highest
	}
	return !s.complete() && s.read <= s.MaxBytes
}

// complete reports whether later entries cannot add to the result.
func (s *Scan) complete() bool {
	return s.sawHighest && !s.Contested || uint64(len(s.found)) == s.To-s.from
}

// open records the messages of an entry. Those from a conflicting sender are recorded with a
// fingerprint.
func (s *Scan) open(m *wire.Message, own bool) {
	if own && (!m.Batch || m.EncryptionKeys > 0) {
		s.record(uint64(m.SequenceID), Fingerprint{})
		return
	}
	visit := func(single wire.SingleMessage) error {
		index, marked := s.origin(&single)
		switch {
		case own && marked:
			s.record(index, Fingerprint{})
		case own:
			s.record(uint64(single.SequenceID), Fingerprint{})
		case marked:
			s.read += foundMessageCost
			s.record(index, NewFingerprint(string(single.Key), single.Payload, single.EventTime))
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
		s.decodeErr = err
	}
}

// origin returns the index in a message's origin property, if that names this topic or a topic that
// it was restored from.
func (s *Scan) origin(single *wire.SingleMessage) (uint64, bool) {
	for _, p := range single.Properties {
		if string(p.Key) != OriginProperty || s.Incarnation == "" {
			continue
		}
		incarnation, text, _ := strings.Cut(string(p.Value), ":")
		index, err := strconv.ParseUint(text, 10, 64)
		return index, err == nil && (incarnation == s.Incarnation || edge.SameLineage(s.Incarnation, incarnation))
	}
	return 0, false
}

func (s *Scan) record(index uint64, f Fingerprint) {
	own := f == Fingerprint{}
	s.anchored = s.anchored || index == s.first && s.ordered
	wanted := index >= s.from && index < s.To
	if _, seen := s.found[index]; wanted && (own || !seen) {
		s.found[index] = FoundMessage{fingerprint: f, reordered: own && index+1 < s.storedBelow}
	}
	if own {
		s.storedBelow = max(s.storedBelow, index+1)
	}
}

// Result concludes a scan. err is the error that ended it, or nil.
func (s *Scan) Result(err error) ReadBackResult {
	res := ReadBackResult{Found: s.found}
	switch {
	case errors.Is(err, ErrReadDenied):
		res.Inconclusive = "the cloud does not allow reading the topic; grant this role the consume permission"
	case err != nil:
		res.Err = err
	case s.decodeErr != nil:
		res.Inconclusive = "an entry in the cloud topic cannot be decoded: " + s.decodeErr.Error()
	case uint64(len(s.found)) == s.To-s.from && !s.Contested:
	case s.read > s.MaxBytes && !s.complete():
		res.Inconclusive = fmt.Sprintf("the cloud topic has more than %d KiB to read", s.MaxBytes>>10)
	case !s.anchored && s.Start == MessageID{}:
		res.Inconclusive = "no earlier message was confirmed, and the cloud topic may have discarded entries"
	case !s.anchored:
		res.Inconclusive = "the cloud topic no longer holds the last confirmed message; give it a retention policy"
	case s.highest != noSequence && !s.sawHighest && !s.complete():
		res.Err = errNotReadable
	}
	return res
}

// Query returns the read-back that the open producer needs. The caller sets Incarnation and
// MaxBytes.
func (r *Recovery[T]) Query() *ReadBackQuery {
	q := &ReadBackQuery{
		Topic: r.p.producer.Topic, Start: r.p.Plan.lastConfirmed, first: r.oldest(), from: r.p.Plan.Next, To: r.UncertainEnd(),
		ordered: r.p.Plan.foundBelow == 0 || r.p.Plan.lastConfirmed == MessageID{}, names: r.names(), Contested: r.p.Plan.contested,
		producer: r.p.producer.Name, highest: noSequence,
	}
	if r.highest >= r.p.sequenceID(q.first) {
		q.highest = r.highest
	}
	return q
}

// entryCost is added to the bytes read for each entry.
const entryCost = 64

// ErrReadDenied means that the cloud does not permit reading the topic, so retrying is useless.
var ErrReadDenied = errors.New("reading the cloud topic is denied")

// NewScan returns a scan for q. decode calls its second argument for each message of an entry.
func NewScan(q *ReadBackQuery, decode func(*wire.Message, func(wire.SingleMessage) error) error) *Scan {
	return &Scan{ReadBackQuery: q, decode: decode, found: map[uint64]FoundMessage{}}
}

// OriginProperty is the property that identifies a message by its topic's incarnation ID and its
// index.
const OriginProperty = "wayside"
