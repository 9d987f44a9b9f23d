package admin

import (
	"encoding/binary"
	"net/http"
	"slices"
	"strconv"

	"wayside/edge"
	"wayside/wire"
)

// What GET …/wayside/messages below a topic answers is bounded: so many messages, so many bytes of
// each, so many bytes read for it.
const (
	recentMessages = 20
	recentShown    = 2 << 10
	recentDecoded  = 16 << 10 // of one with a schema, which is read whole or not at all
	recentRead     = 8 << 20
)

// RecentMessage is one of the last messages of a topic, for a person who looks.
type RecentMessage struct {
	ID         string            `json:"id"`        // ledger:entry, and :index in a batch
	Published  string            `json:"published"` // RFC 3339, the publisher's clock
	Producer   string            `json:"producer"`
	Key        string            `json:"key,omitempty"`
	Properties map[string]string `json:"properties,omitempty"`
	Schema     *uint64           `json:"schemaVersion,omitempty"`
	Size       int               `json:"size"`              // bytes of the payload
	Payload    []byte            `json:"payload"`           // its beginning
	Problem    string            `json:"problem,omitempty"` // why there is no payload
}

// recent answers the last messages that consumers are given, the newest first.
func (s *Server) recent(r *http.Request, name edge.TopicName) (any, error) {
	list := []RecentMessage{}
	err := s.withTopic(r.Context(), name, func(t *edge.Topic) error {
		list = list[:0]
		spans, read := t.Spans(), 0
		total, _, _ := spans.Totals()
		for n := int64(1); n <= min(total, 10*recentMessages) && len(list) < recentMessages && read < recentRead; n++ {
			p, _ := nthOf(spans, n, false)
			e, err := t.Entry(r.Context(), p)
			if err != nil {
				return err
			}
			read += len(e.Data)
			if e.Facts.Marker != 0 || t.Aborted(p, &e.Facts) || t.Readable().Less(p) {
				continue
			}
			list = append(list, lastOf(&e, s.broker.Options().MaxMessageSize, recentMessages-len(list))...)
		}
		return nil
	})
	return list, err
}

// lastOf opens an entry into its last messages, the newest first. One that cannot be opened is
// told as it is.
func lastOf(e *edge.Entry, limit, most int) []RecentMessage {
	m, err := wire.ParseMessage(e.Data)
	if err != nil {
		return []RecentMessage{{ID: e.Position.String(), Problem: "it is damaged"}}
	}
	common := RecentMessage{ID: e.Position.String(), Published: isoMillis(m.PublishTime), Producer: string(m.ProducerName), Key: string(m.PartitionKey), Size: len(m.Payload)}
	shown := recentShown
	if len(m.SchemaVersion) == 8 {
		common.Schema, shown = new(binary.BigEndian.Uint64(m.SchemaVersion)), recentDecoded
	}
	var list []RecentMessage
	err = wire.Unpack(e.Data, limit, func(single wire.Single) error {
		if m.Batch && single.Index < int(m.NumMessages)-most {
			return nil
		}
		one := common
		if m.Batch {
			one.ID += ":" + strconv.Itoa(single.Index)
		}
		one.Key, one.Size = string(single.Key), len(single.Payload)
		one.Payload = slices.Clone(single.Payload[:min(len(single.Payload), shown)])
		if len(single.Properties) > 0 {
			one.Properties = map[string]string{}
			for _, p := range single.Properties {
				one.Properties[string(p.Key)] = string(p.Value)
			}
		}
		list = append(list, one)
		return nil
	})
	switch {
	case m.EncryptionKeys > 0:
		common.Problem = "it is encrypted end to end"
	case m.IsChunk():
		common.Problem = "it is one chunk of a larger message"
	case err != nil:
		common.Problem = "it cannot be unpacked"
	default:
		slices.Reverse(list)
		return list
	}
	return []RecentMessage{common}
}
