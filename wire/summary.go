package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

// maxSummaryRanges limits Summary.IDs.
const maxSummaryRanges = 100

// Summary describes a frame without its secrets: as text, and by the fields that are needed to
// follow the state of a connection. Names are cut at 256 bytes.
type Summary struct {
	Command string `json:"command,omitempty"` // the name of the type; "?" if it cannot be parsed
	Text    string `json:"text,omitempty"`    // the format is that of Dump
	// Malformed means that the command or its entry cannot be parsed, or lacks a required field.
	Malformed   bool `json:"malformed,omitempty"`
	BadChecksum bool `json:"badChecksum,omitempty"`

	Request  *uint64 `json:"request,omitempty"`
	Producer *uint64 `json:"producer,omitempty"`
	Consumer *uint64 `json:"consumer,omitempty"`

	Topic        string `json:"topic,omitempty"`
	Subscription string `json:"subscription,omitempty"`
	Shared       bool   `json:"shared,omitempty"` // the subscription is Shared or Key_Shared
	NonDurable   bool   `json:"nonDurable,omitempty"`

	Sequence     uint64 `json:"sequence,omitempty"`
	Highest      uint64 `json:"highest,omitempty"` // the last sequence ID of a batch
	Permits      int64  `json:"permits,omitempty"`
	Messages     int64  `json:"messages,omitempty"` // the messages in the entry of a SEND or MESSAGE
	Redeliveries uint64 `json:"redeliveries,omitempty"`
	Cumulative   bool   `json:"cumulative,omitempty"`
	// IDs are the entries that a MESSAGE, an ACK or a redelivery request names, as ranges of ledger,
	// first entry and last entry. A batch that is acknowledged in part is not included.
	IDs     [][3]int64 `json:"ids,omitempty"`
	MoreIDs bool       `json:"moreIds,omitempty"` // IDs is incomplete
}

// SummarizeMalformed describes size bytes that cannot be parsed. size is 0 if it is unknown.
func SummarizeMalformed(size int) Summary {
	s := Summary{Command: "?", Text: "? malformed", Malformed: true}
	if size > 0 {
		s.Text = fmt.Sprintf("? malformed <%d bytes>", size)
	}

	return s
}

// Summarize describes a serialized BaseCommand and the entry that follows it, which may be nil. It
// always omits credentials, unknown fields and data that cannot be parsed. Unless payload is set,
// it also omits payloads, message keys, encryption keys and the values of properties. The result
// does not refer to the arguments.
func Summarize(cmd, entry []byte, payload bool) Summary {
	num, sub, ok := namedCommand(cmd)
	if !ok {
		return SummarizeMalformed(len(cmd) + len(entry))
	}

	s := Summary{Command: pulsarpb.BaseCommand_Type(num).String()}
	d := dumper{hideUnparsed: true, hideContent: !payload}
	d.command(Frame{CommandBytes: cmd})
	base := (*pulsarpb.BaseCommand)(nil).ProtoReflect().Descriptor()
	if desc := base.Fields().ByNumber(num); desc != nil && desc.Message() != nil {
		s.scan(desc.Message(), sub)
	}

	if len(entry) > 0 && (s.Command == "SEND" || s.Command == "MESSAGE") {
		d.entry(entry)
		s.scanEntry(entry)
	}

	s.Text = string(d.out)

	return s
}

func (s *Summary) scan(desc protoreflect.MessageDescriptor, b []byte) {
	var seen uint64 // has a bit for each field number
	f := scanner{rest: b}
	for f.next() {
		fd := desc.Fields().ByNumber(f.num)
		if fd == nil {
			continue
		}

		seen |= 1 << f.num
		switch name := fd.Name(); {
		case f.typ == protowire.VarintType:
			s.setNumber(name, f.v)
		case name == "topic":
			s.Topic = CutName(f.b)
		case name == "subscription" && fd.Kind() == protoreflect.StringKind:
			s.Subscription = CutName(f.b)
		case name == "message_ids", name == "message_id" && (s.Command == "ACK" || s.Command == "MESSAGE"):
			s.addID(f.b)
		}
	}

	s.Malformed = f.bad
	for i, required := 0, desc.RequiredNumbers(); i < required.Len(); i++ {
		s.Malformed = s.Malformed || seen&(1<<required.Get(i)) == 0
	}
}

func (s *Summary) setNumber(name protoreflect.Name, v uint64) {
	switch name {
	case "request_id":
		s.Request = new(v)
	case "producer_id":
		s.Producer = new(v)
	case "consumer_id":
		s.Consumer = new(v)
	case "subType":
		s.Shared = v == uint64(pulsarpb.CommandSubscribe_Shared) || v == uint64(pulsarpb.CommandSubscribe_Key_Shared)
	case "durable":
		s.NonDurable = v == 0
	case "sequence_id":
		s.Sequence = v
	case "highest_sequence_id":
		s.Highest = v
	case "messagePermits":
		s.Permits = int64(uint32(v))
	case "redelivery_count":
		s.Redeliveries = v
	case "ack_type":
		s.Cumulative = v == uint64(pulsarpb.CommandAck_Cumulative)
	}
}

// addID adds a serialized MessageIdData to s.IDs.
func (s *Summary) addID(b []byte) {
	var ledger, entry int64
	partial := false
	f := scanner{rest: b}
	for f.next() {
		switch {
		case f.varint(1):
			ledger = int64(f.v)
		case f.varint(2):
			entry = int64(f.v)
		case f.num == 5: // ack_set has a bit for each message that remains unacknowledged
			partial = partial || f.v != 0 || slices.ContainsFunc(f.b, func(c byte) bool { return c != 0 })
		}
	}

	if partial && s.Command == "ACK" {
		if !s.Cumulative {
			return
		}

		entry--
	}

	switch n := len(s.IDs); {
	case n > 0 && s.IDs[n-1][0] == ledger && s.IDs[n-1][2]+1 == entry:
		s.IDs[n-1][2] = entry
	case n > 0 && s.IDs[n-1] == [3]int64{ledger, entry, entry}:
	case n < maxSummaryRanges:
		s.IDs = append(s.IDs, [3]int64{ledger, entry, entry})
	default:
		s.MoreIDs = true
	}
}

func (s *Summary) scanEntry(b []byte) {
	var m Message
	_, b, err := SplitBrokerEntry(b)
	if err == nil {
		m, err = ParseMessage(b)
	}

	s.BadChecksum = errors.Is(err, ErrChecksum)
	s.Malformed = s.Malformed || (err != nil && !s.BadChecksum)
	s.Messages = max(int64(m.NumMessages), 1)
}

// CutFrame splits the first frame off b, which holds consecutive frames.
func CutFrame(b []byte) (f Frame, rest []byte, err error) {
	end := len(b)
	if end >= sizeField {
		end = int(min(uint64(end), sizeField+uint64(binary.BigEndian.Uint32(b))))
	}

	f, err = SplitFrame(b[:end])

	return f, b[end:], err
}

// CutName shortens a name to the length that a Summary holds.
func CutName[T string | []byte](name T) string { return string(name[:min(len(name), dumpString)]) }
