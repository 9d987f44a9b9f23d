package console

import (
	"encoding/binary"
	"errors"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// Limits of a response with recent messages. Sizes are in bytes.
const (
	recentMessages = 20       // number of messages
	recentShown    = 2 << 10  // payload of a message without a schema
	recentDecoded  = 16 << 10 // payload of a message with a schema, which the page can decode only in full
	recentRead     = 8 << 20  // entry data read for one response, uncompressed
	recentText     = 1 << 10  // each of the key, the producer name, and all properties together
)

// RecentMessage is one of the newest messages of a topic. Long fields are truncated.
type RecentMessage struct {
	ID         string            `json:"id"`        // "ledger:entry", or "ledger:entry:index" in a batch
	Published  string            `json:"published"` // publish time, RFC 3339
	Producer   string            `json:"producer"`
	Key        string            `json:"key,omitempty"`
	Properties map[string]string `json:"properties,omitempty"`
	Schema     *uint64           `json:"schemaVersion,omitempty"`
	Size       int               `json:"size"`              // of the whole payload, in bytes
	Payload    []byte            `json:"payload"`           // a prefix of the payload
	Problem    string            `json:"problem,omitempty"` // why Payload is missing
}

// recentMessages returns the newest messages that are visible to consumers, newest first.
func (s *service) recent(r *http.Request, name edge.TopicName) (any, error) {
	release, err := s.LockEntries(r.Context())
	if err != nil {
		return nil, err
	}
	defer release()
	list := []RecentMessage{}
	err = s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
		list = list[:0]
		spans, read := t.Ledgers(), 0
		total, _, _ := spans.Totals()
		for n := int64(1); n <= min(total, 10*recentMessages) && len(list) < recentMessages && read < recentRead; n++ {
			p, _ := backend.NthPosition(spans, n, false)
			e, err := t.Entry(r.Context(), p)
			if err != nil {
				return err
			}
			read += len(e.Data)
			if e.Meta.Marker != 0 || t.Aborted(p, &e.Meta) || t.Readable().Less(p) {
				continue
			}
			m, err := wire.ParseMessage(e.Data)
			if err != nil {
				list = append(list, RecentMessage{ID: e.Position.String(), Problem: "the entry is corrupt"})
				continue
			}
			list = append(list, lastOf(&e, &m, s.Broker.Options().MaxUncompressedSize, recentMessages-len(list))...)
			if m.Compression != pulsarpb.CompressionType_NONE && uint64(m.UncompressedSize) <= uint64(s.Broker.Options().MaxUncompressedSize) {
				read += int(m.UncompressedSize)
			}
		}
		return nil
	})
	return list, err
}

// newestInEntry returns the last count messages of an entry, newest first. It decompresses at most
// limit bytes. For an entry that cannot be decoded, it returns one message with a Problem.
func lastOf(e *edge.Entry, m *wire.Message, limit, most int) []RecentMessage {
	common := RecentMessage{ID: e.Position.String(), Published: rest.FormatMillis(m.PublishTime), Producer: prefix(m.ProducerName, recentText), Key: prefix(m.PartitionKey, recentText), Size: len(m.Payload)}
	shown := recentShown
	if len(m.SchemaVersion) == 8 {
		common.Schema, shown = new(binary.BigEndian.Uint64(m.SchemaVersion)), recentDecoded
	}
	var list []RecentMessage
	err := wire.Unpack(e.Data, limit, func(single wire.SingleMessage) error {
		if m.Batch && single.Index < int(m.NumMessages)-most {
			return nil
		}
		one := common
		if m.Batch {
			one.ID += ":" + strconv.Itoa(single.Index)
		}
		one.Key, one.Size = prefix(single.Key, recentText), len(single.Payload)
		one.Payload = slices.Clone(single.Payload[:min(len(single.Payload), shown)])
		if len(single.Properties) > 0 {
			one.Properties = map[string]string{}
			room := recentText
			for _, p := range single.Properties {
				name := prefix(p.Key, room)
				value := prefix(p.Value, room-len(name))
				one.Properties[name] = value
				if room -= 1 + len(name) + len(value); room <= 0 {
					break
				}
			}
		}
		list = append(list, one)
		return nil
	})
	switch {
	case m.EncryptionKeys > 0:
		common.Problem = "the message is end-to-end encrypted"
	case m.IsChunk():
		common.Problem = "the entry is one chunk of a larger message"
	case errors.Is(err, wire.ErrTooLarge):
		common.Problem = "the entry is too large to decode within limits.memory"
	case err != nil:
		common.Problem = "the entry cannot be decoded"
	default:
		slices.Reverse(list)
		return list
	}
	return []RecentMessage{common}
}

// prefix returns at most the first n bytes of b.
func prefix(b []byte, n int) string { return string(b[:min(len(b), n)]) }
