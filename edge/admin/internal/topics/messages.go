package topics

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
	"wayside/wire"
)

// messageRoutes registers the endpoints that return a single entry without acknowledging it: the
// n-th unacknowledged entry of a subscription, counted from 1, an entry by ID, and the n-th entry
// from either end of the topic.
//
// The body is the uncompressed payload, and the metadata is in headers. A batch is returned whole
// for the client to split, and an encrypted payload is returned as it is. A missing subscription
// behaves as if it started at the earliest entry; Pulsar would create it.
func (s *messageService) messageRoutes(rt *rest.Router) {
	rt.HandleSubscription("GET", "/position/{n}", rest.Subscribe, s.peek)
	rt.HandleTopic("GET", "/ledger/{ledger}/entry/{entry}", rest.Consume, s.messageByID)
	rt.HandleTopic("GET", "/examinemessage", rest.Consume, s.examine)
}

func (s *messageService) peek(r *http.Request, name edge.TopicName, subscription string) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Peek messages on a partitioned topic is not allowed")
	}

	n, err := strconv.ParseInt(r.PathValue("n"), 10, 32)
	if err != nil {
		return nil, edge.ErrMessageNotFound
	}

	return s.serveEntry(r, name, func(t *topic.Topic) (edge.Entry, error) {
		e, err := t.Subscriptions().Peek(r.Context(), subscription, int(n))
		total, _, _ := t.Ledgers().Totals()
		if errors.Is(err, edge.ErrSubscriptionNotFound) && 0 < n && n <= total {
			first, _ := backend.NthPosition(t.Ledgers(), n, true)
			return t.Entry(r.Context(), first)
		}

		return e, rest.Reword(err, edge.ErrSubscriptionNotFound, "Message not found")
	})
}

func (s *messageService) messageByID(r *http.Request, name edge.TopicName) (any, error) {
	ledger, err1 := strconv.ParseInt(r.PathValue("ledger"), 10, 64)
	entry, err2 := strconv.ParseInt(r.PathValue("entry"), 10, 64)
	if err1 != nil || err2 != nil {
		return nil, edge.ErrMessageNotFound
	}

	return s.serveEntry(r, name, func(t *topic.Topic) (edge.Entry, error) {
		e, err := t.Entry(r.Context(), edge.Position{Ledger: ledger, Entry: entry})
		return e, rest.Reword(err, edge.ErrMessageNotFound, "Message id not found")
	})
}

// examine returns the n-th entry from the end, or from the start with initialPosition=earliest. If
// there are fewer entries, it returns the one at the other end.
func (s *messageService) examine(r *http.Request, name edge.TopicName) (any, error) {
	if s.IsPartitioned(name) {
		return nil, rest.Errorf(http.StatusMethodNotAllowed,
			"Examine messages on a partitioned topic is not allowed, please try examine message on specific topic partition")
	}

	query := r.URL.Query()
	n, err := strconv.ParseInt(cmp.Or(query.Get("messagePosition"), "1"), 10, 64)
	if err != nil {
		return nil, edge.ErrMessageNotFound
	}

	return s.serveEntry(r, name, func(t *topic.Topic) (edge.Entry, error) {
		p, ok := backend.NthPosition(t.Ledgers(), max(n, 1), query.Get("initialPosition") == "earliest")
		if !ok {
			return edge.Entry{}, rest.Errorf(http.StatusPreconditionFailed,
				"Could not examine messages due to the total message is zero")
		}

		return t.Entry(r.Context(), p)
	})
}

const (
	// largeBody is the size above which a response keeps other requests from reading
	// entries until it has been written.
	largeBody = 64 << 10
	// maxPropertyHeader bounds the size in bytes of the properties that are returned in a header.
	maxPropertyHeader = 128 << 10
)

func (s *messageService) serveEntry(
	r *http.Request, name edge.TopicName, find func(*topic.Topic) (edge.Entry, error),
) (any, error) {
	if !name.IsPersistent() {
		return nil, edge.ErrTopicNotFound
	}

	release, err := s.LockEntries(r.Context())
	if err != nil {
		return nil, err
	}

	var m rest.Binary
	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		e, err := find(t)
		if err == nil {
			m, err = decodeEntry(&e, s.Broker.Options().MaxUncompressedSize)
		}

		if err == nil {
			setTxnHeaders(&m, t, &e)
		}

		return err
	})
	if err == nil && len(m.Body) > largeBody {
		m.Release = release
	} else {
		release()
	}

	return m, err
}

// setTxnHeaders sets the headers by which pulsar-admin hides entries that consumers do not receive.
func setTxnHeaders(b *rest.Binary, t *topic.Topic, e *edge.Entry) {
	aborted := t.IsAborted(e.Position, &e.Meta)
	b.Header.Set("X-Pulsar-txn-aborted", strconv.FormatBool(aborted))
	b.Header.Set("X-Pulsar-txn-uncommitted",
		strconv.FormatBool(!aborted && e.Meta.InTxn && t.ReadLimit().Less(e.Position)))
	if e.Meta.Marker != 0 {
		b.Header.Set("X-Pulsar-marker-type", strconv.Itoa(int(e.Meta.Marker)))
	}
}

// decodeEntry returns the response for an entry. It decompresses at most limit bytes.
func decodeEntry(e *edge.Entry, limit int) (rest.Binary, error) {
	m, err := wire.ParseMessage(e.Data)
	if err != nil {
		return rest.Binary{}, decodeError(err)
	}

	out := rest.Binary{Header: metadataHeaders(e, &m), Body: m.Payload}
	if m.EncryptionKeys > 0 {
		return out, nil
	}

	var u wire.BatchReader
	defer u.Close()

	it, err := u.Iterate(&m, limit)
	if err != nil {
		return rest.Binary{}, decodeError(err)
	}

	it.Next()
	size := 0
	for _, p := range it.Message.Properties {
		size += len(p.Key) + len(p.Value)
	}

	if size > maxPropertyHeader {
		return rest.Binary{}, rest.Errorf(http.StatusUnprocessableEntity,
			"Message has more than 128 KiB of properties, which do not fit into a header")
	}

	out.Body = it.Payload
	setPropertyHeader(&out, it.Message.Properties)

	return out, nil
}

func decodeError(err error) error {
	return &rest.Error{Status: http.StatusUnprocessableEntity, Reason: "Message cannot be decoded", Cause: err}
}

// metadataHeaders returns Pulsar's headers for an entry, except for its properties.
func metadataHeaders(e *edge.Entry, m *wire.Message) http.Header {
	h := http.Header{}
	set := func(name, value string) { h.Set("X-Pulsar-"+name, replaceControls(value)) }
	set("Message-ID", e.Position.String())
	set("publish-time", rest.FormatMillis(m.PublishTime))
	set("producer-name", string(m.ProducerName))
	set("sequence-id", strconv.FormatInt(m.SequenceID, 10))
	set("Is-Encrypted", strconv.FormatBool(m.EncryptionKeys > 0))
	if m.EventTime > 0 {
		set("event-time", rest.FormatMillis(m.EventTime))
	}

	if m.HasPartitionKey {
		set("partition-key", string(m.PartitionKey))
	}

	if m.UncompressedSize > 0 {
		set("uncompressed-size", strconv.FormatUint(uint64(m.UncompressedSize), 10))
	}

	if m.Batch {
		set("num-batch-message", strconv.Itoa(int(m.NumMessages)))
		set("batch-size", strconv.Itoa(len(e.Data)-len(m.Metadata)))
	}

	return h
}

// setPropertyHeader sets the header that holds all properties as one JSON object.
func setPropertyHeader(b *rest.Binary, properties []wire.Property) {
	if len(properties) == 0 {
		return
	}

	object := make(map[string]string, len(properties))
	for _, p := range properties {
		object[string(p.Key)] = string(p.Value)
	}

	text, _ := rest.Marshal(object)                                        // Strings are always encodable.
	b.Header["X-Pulsar-PROPERTY"] = []string{escapeNonASCII(string(text))} // pulsar-admin requires this capitalization
}

// escapeNonASCII replaces non-ASCII characters with JSON escapes, because headers have no defined
// encoding.
func escapeNonASCII(text string) string {
	var b strings.Builder
	for _, r := range text {
		if r < utf8.RuneSelf {
			b.WriteRune(r)
			continue
		}

		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}

	return b.String()
}

// replaceControls replaces control characters, which a header value must not contain, with spaces.
func replaceControls(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}

		return r
	}, text)
}
