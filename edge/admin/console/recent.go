package console

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/pattern/filter"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Limits of a response with recent messages. Sizes are in bytes.
const (
	maxRecentMessages = 20        // number of messages, unless the parameter n is set
	maxRequested      = 100       // the largest n
	maxRecentBytes    = 320 << 10 // all payloads and text fields together, exceeded by at most one message
	maxTailRead       = 512 << 10 // replaces maxRecentRead if the parameter after is set
	maxPlainPayload   = 2 << 10   // payload of a message without a schema
	maxSchemaPayload  = 16 << 10  // payload of a message with a schema, which the page can decode only in full
	maxWholePayload   = 256 << 10 // payload of the only message if the parameter whole is set
	maxRecentRead     = 8 << 20   // entry data read for one response, uncompressed
	maxSearched       = 10_000    // entries examined if the parameter mqtt is set
	maxTextField      = 1 << 10   // each of the key, the producer name, and all properties together
)

// RecentMessage is one of the newest messages of a topic. Long fields are truncated.
type RecentMessage struct {
	ID         string            `json:"id"`                  // "ledger:entry", or "ledger:entry:index" in a batch
	Index      uint64            `json:"index"`               // ordinal in the topic
	Published  string            `json:"published"`           // publish time, RFC 3339
	EventTime  string            `json:"eventTime,omitempty"` // RFC 3339; "" if the message has none
	Producer   string            `json:"producer"`
	Key        string            `json:"key,omitempty"`
	Properties map[string]string `json:"properties,omitempty"`
	Schema     *uint64           `json:"schemaVersion,omitempty"`
	Size       int               `json:"size"`              // the size of the whole payload in bytes
	Payload    []byte            `json:"payload"`           // a prefix of the payload
	Problem    string            `json:"problem,omitempty"` // why Payload is missing
}

// recentQuery holds the parameters of a request for recent messages, and the limits that follow from them.
type recentQuery struct {
	count      int           // n: the number of messages
	after      edge.Position // after: only later entries are read
	keys       string        // mqtt: an MQTT name or filter that keys must match, or ""
	maxPayload int           // bytes of a message without a schema
	maxRead    int           // bytes
	maxEntries int64
}

func parseRecentQuery(r *http.Request) (recentQuery, error) {
	q := recentQuery{
		count:      countParameter(r, maxRecentMessages, maxRequested),
		after:      edge.Earliest,
		keys:       r.URL.Query().Get("mqtt"),
		maxPayload: maxPlainPayload,
		maxRead:    maxRecentRead,
		maxEntries: 10 * maxRecentMessages,
	}
	if r.URL.Query().Has("whole") {
		q.count = 1
		q.maxPayload = maxWholePayload
	}

	if id := r.URL.Query().Get("after"); id != "" {
		if _, err := fmt.Sscanf(id, "%d:%d", &q.after.Ledger, &q.after.Entry); err != nil {
			return q, rest.Errorf(http.StatusBadRequest, "Parameter after must be a message ID, as in 3:17")
		}

		q.maxRead = maxTailRead
	}

	if q.keys != "" {
		if err := filter.ValidateFilter(q.keys); err != nil {
			return q, rest.Errorf(http.StatusBadRequest, "Parameter mqtt must be an MQTT topic filter: %v", err)
		}

		q.maxEntries = maxSearched
	}

	return q, nil
}

// Endpoint GET /wayside/messages (consume): Returns the newest 20 messages, truncated, with payloads in base64 and any
// `eventTime`. `n` sets their number, up to 100. `after=ID` returns only later ones. `mqtt=FILTER` returns only those
// whose key matches, out of the newest 10,000 entries or 8 MiB. `whole` returns only the newest, with up to 256 KiB of
// its payload.

// recentMessages returns the newest messages that are visible to consumers, newest first.
func (s *service) recentMessages(r *http.Request, name edge.TopicName) (any, error) {
	q, err := parseRecentQuery(r)
	if err != nil {
		return nil, err
	}

	unlock, err := s.LockEntries(r.Context())
	if err != nil {
		return nil, err
	}
	defer unlock()

	list := []RecentMessage{}
	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		list = list[:0]
		ledgers := t.Ledgers()
		read := 0
		room := maxRecentBytes
		total, _, _ := ledgers.Totals()
		wantsMore := func() bool { return len(list) < q.count && read < q.maxRead && room > 0 }
		for n := int64(1); n <= min(total, q.maxEntries) && wantsMore(); n++ {
			p, _ := backend.NthPosition(ledgers, n, false)
			if !q.after.Less(p) {
				break
			}

			e, err := t.Entry(r.Context(), p)
			if errors.Is(err, edge.ErrMessageNotFound) && !t.Ledgers().Contains(p) {
				break // The entry was trimmed meanwhile.
			}

			if err != nil {
				return err
			}

			read += len(e.Data)
			if e.Meta.Marker != 0 || t.IsAborted(p, &e.Meta) || t.ReadLimit().Less(p) {
				continue
			}

			m, err := wire.ParseMessage(e.Data)
			if err != nil {
				if q.keys == "" {
					list = append(list, RecentMessage{
						ID:      e.Position.String(),
						Index:   e.Index,
						Problem: "the entry is corrupt",
					})
				}

				continue
			}

			for _, msg := range newestInEntry(&e, &m, s.Broker.Options().MaxUncompressedSize, q.count-len(list),
				q.maxPayload, q.keys) {
				if room > 0 {
					list = append(list, msg)
					room -= len(msg.Payload) + len(msg.Key) + len(msg.Producer) +
						min(len(msg.Properties), 1)*maxTextField
				}
			}

			if m.Compression != pulsarpb.CompressionType_NONE &&
				uint64(m.UncompressedSize) <= uint64(s.Broker.Options().MaxUncompressedSize) {
				read += int(m.UncompressedSize)
			}
		}

		return nil
	})

	return list, err
}

// newestInEntry returns the last count messages of an entry, newest first. It decompresses at most
// limit bytes. For an entry that cannot be decoded, it returns one message with a Problem. Unless keys is
// empty, it returns only messages whose key matches that MQTT filter.
func newestInEntry(e *edge.Entry, m *wire.Message, limit, count, maxPayload int, keys string) []RecentMessage {
	matches := func(key []byte) bool { return keys == "" || (len(key) > 0 && filter.Match(keys, string(key))) }
	base := RecentMessage{
		ID: e.Position.String(), Index: e.Index, Published: rest.FormatMillis(m.PublishTime),
		Producer: prefix(m.ProducerName, maxTextField), Key: prefix(m.PartitionKey, maxTextField), Size: len(m.Payload),
	}
	if len(m.SchemaVersion) == 8 {
		base.Schema = new(binary.BigEndian.Uint64(m.SchemaVersion))
		maxPayload = max(maxPayload, maxSchemaPayload)
	}

	var list []RecentMessage
	err := wire.Unpack(e.Data, limit, func(single wire.SingleMessage) error {
		tooOld := keys == "" && m.Batch && single.Index < int(m.NumMessages)-count
		if !matches(single.Key) || tooOld {
			return nil
		}

		msg := base
		if m.Batch {
			msg.ID += ":" + strconv.Itoa(single.Index)
			msg.Index += uint64(single.Index)
		}

		if single.EventTime > 0 {
			msg.EventTime = rest.FormatMillis(single.EventTime)
		}

		msg.Key = prefix(single.Key, maxTextField)
		msg.Size = len(single.Payload)
		msg.Payload = slices.Clone(single.Payload[:min(len(single.Payload), maxPayload)])
		if len(single.Properties) > 0 {
			msg.Properties = map[string]string{}
			remaining := maxTextField
			for _, p := range single.Properties {
				name := prefix(p.Key, remaining)
				value := prefix(p.Value, remaining-len(name))
				msg.Properties[name] = value
				remaining -= 1 + len(name) + len(value)
				if remaining <= 0 {
					break
				}
			}
		}

		list = append(list[max(len(list)+1-count, 0):], msg)

		return nil
	})
	switch {
	case m.EncryptionKeys > 0:
		base.Problem = "the message is end-to-end encrypted"
	case m.IsChunk():
		base.Problem = "the entry is one chunk of a larger message"
	case errors.Is(err, wire.ErrTooLarge):
		base.Problem = "the entry is too large to decode within limits.memory"
	case err != nil:
		base.Problem = "the entry cannot be decoded"
	default:
		slices.Reverse(list)
		return list
	}

	if !matches(m.PartitionKey) {
		return nil
	}

	return []RecentMessage{base}
}

// prefix returns at most the first n bytes of b.
func prefix(b []byte, n int) string { return string(b[:min(len(b), n)]) }
