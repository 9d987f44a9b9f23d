package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire/pulsarpb"
)

// subCommand returns the command inside a BaseCommand.
func subCommand(c *pulsarpb.BaseCommand) protoreflect.Message {
	field := c.ProtoReflect().Descriptor().Fields().ByNumber(protoreflect.FieldNumber(c.GetType()))
	return c.ProtoReflect().Get(field).Message()
}

// renderLocked formats an event without the details in which two brokers must differ. Message IDs
// become labels; generated names, times and error texts become placeholders. The output shows which
// fields are set.
func (sess *session) renderLocked(e *event) string {
	if e.cmd == nil {
		return sess.stripPrefix(e.text)
	}

	r := renderer{session: sess, event: e, typ: e.cmd.GetType()}
	r.out.WriteString(e.cmd.GetType().String())
	if e.label != "" {
		r.out.WriteString(" of " + e.label)
	}

	if e.cmd.GetType() == pulsarpb.BaseCommand_MESSAGE {
		r.out.WriteString(" " + sess.labelLocked(e))
	}

	r.message(subCommand(e.cmd))

	return sess.stripPrefix(r.out.String())
}

// stripPrefix replaces the session's topic prefix with {p}.
func (sess *session) stripPrefix(text string) string {
	return strings.ReplaceAll(text, sess.prefix, "{p}")
}

// renderer writes the fields of one command.
type renderer struct {
	session *session
	event   *event
	typ     pulsarpb.BaseCommand_Type
	out     strings.Builder
}

// message writes the fields that are set.
func (r *renderer) message(m protoreflect.Message) {
	r.out.WriteString(" {")
	first := true
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if !m.Has(f) || r.ignored(f) {
			continue
		}

		if !first {
			r.out.WriteString(" ")
		}

		first = false
		r.out.WriteString(string(f.Name()) + ":")
		r.field(f, m.Get(f))
	}

	r.out.WriteString("}")
}

// ignored reports whether a field is left out. Pulsar sometimes sets highest_sequence_id to 0 or -1
// although the SEND had none.
func (r *renderer) ignored(f protoreflect.FieldDescriptor) bool {
	if f.Name() != "highest_sequence_id" {
		return false
	}

	highest := int64(r.event.cmd.GetSendReceipt().GetHighestSequenceId())

	return highest == 0 || highest == -1
}

func (r *renderer) field(f protoreflect.FieldDescriptor, v protoreflect.Value) {
	if f.IsList() {
		r.out.WriteString("[")
		if f.Kind() == protoreflect.StringKind {
			r.names(f, v.List())
			return
		}

		for i := range v.List().Len() {
			if i > 0 {
				r.out.WriteString(" ")
			}

			r.value(f, v.List().Get(i))
		}

		r.out.WriteString("]")

		return
	}

	r.value(f, v)
}

// names writes a list of strings in sorted order, because Pulsar lists topics in hash order.
func (r *renderer) names(f protoreflect.FieldDescriptor, list protoreflect.List) {
	var all []string
	for i := range list.Len() {
		all = append(all, r.text(string(f.Name()), list.Get(i).String()))
	}

	slices.Sort(all)
	r.out.WriteString(strings.Join(all, " ") + "]")
}

func (r *renderer) value(f protoreflect.FieldDescriptor, v protoreflect.Value) {
	switch {
	case f.Name() == "txnid_least_bits":
		r.out.WriteString(r.session.txn(id{int64(r.txnMostBits()), int64(v.Uint())}))
	case f.Kind() == protoreflect.MessageKind && f.Message().Name() == "MessageIdData":
		r.position(v.Message())
	case f.Kind() == protoreflect.MessageKind:
		r.message(v.Message())
	case f.Kind() == protoreflect.EnumKind:
		r.out.WriteString(string(f.Enum().Values().ByNumber(v.Enum()).Name()))
	case f.Kind() == protoreflect.DoubleKind:
		r.out.WriteString("<rate>")
	case f.Kind() == protoreflect.Uint64Kind:
		fmt.Fprint(&r.out, int64(v.Uint()))
	case f.Kind() == protoreflect.StringKind:
		r.out.WriteString(r.text(string(f.Name()), v.String()))
	case f.Kind() == protoreflect.BytesKind:
		fmt.Fprintf(&r.out, "%x", v.Bytes())
	default:
		fmt.Fprint(&r.out, v.Interface())
	}
}

// text renders a string field. For free-form fields it shows only whether they are empty.
func (r *renderer) text(field, s string) string {
	switch field {
	case "server_version", "message", "error_message", "address", "connectedSince", "brokerServiceUrl",
		"brokerServiceUrlTls":
		if s == "" {
			return `""`
		}

		return "<text>"
	case "topics_hash":
		if r.session.sameBroker {
			return "<text>"
		}
	case "producer_name":
		if !r.session.names[s] {
			return "<generated>"
		}
	}

	return fmt.Sprintf("%q", s)
}

// position writes a message ID as the label of its entry.
func (r *renderer) position(m protoreflect.Message) {
	d := m.Interface().(*pulsarpb.MessageIdData)
	if r.typ != pulsarpb.BaseCommand_MESSAGE {
		r.out.WriteString(r.session.describe(id{int64(d.GetLedgerId()), int64(d.GetEntryId())}))
	} else {
		r.out.WriteString("self")
	}

	if d.Partition != nil {
		fmt.Fprintf(&r.out, "/partition %d", d.GetPartition())
	}

	if d.BatchIndex != nil {
		fmt.Fprintf(&r.out, "/index %d", d.GetBatchIndex())
	}

	if d.BatchSize != nil {
		fmt.Fprintf(&r.out, "/of %d", d.GetBatchSize())
	}

	if len(d.GetAckSet()) > 0 {
		fmt.Fprintf(&r.out, "/left %v", d.GetAckSet())
	}
}

// describe returns the label of the entry at a position, or the name of a special position.
func (sess *session) describe(at id) string {
	if label, ok := sess.ids[at]; ok {
		return label
	}

	switch {
	case at == id{-1, -1}:
		return "none"
	case at == id{math.MaxInt64, math.MaxInt64}:
		return "latest"
	case at == id{}:
		return "nowhere"
	case at.entry == -1:
		return "before the first"
	}

	return "elsewhere"
}
