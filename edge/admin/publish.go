package admin

import (
	"context"
	"net/http"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire"
)

// Publication is what POST …/wayside/messages below a topic publishes: one message of text, to try
// whether it arrives. Options.MaxBody bounds it.
type Publication struct {
	Payload *string `json:"payload"` // required
	Key     string  `json:"key"`     // "" for none
}

// publish answers the message's id when it is on disk.
func (s *Server) publish(r *http.Request, name edge.TopicName) (any, error) {
	var p Publication
	err := strictBody(r, &p, "payload", "key")
	if err == nil && p.Payload == nil {
		err = refuse(http.StatusBadRequest, "A message is expected, as in {\"payload\": \"hello\"}")
	}
	if err != nil {
		return nil, err
	}
	var receipt edge.Receipt
	err = s.withTopic(r.Context(), name, func(t *edge.Topic) error {
		// As an official client does without a name, so that deduplication has nothing to compare.
		producer, err := t.AddProducer(r.Context(), edge.ProducerOptions{PeerKey: new(byte)}, visitor{}, visitor{r})
		if err != nil {
			return err
		}
		defer producer.Close(nil)
		receipt, err = s.put(r.Context(), producer, &p)
		return err
	})
	return map[string]string{"id": receipt.Position.String()}, err
}

func (s *Server) put(ctx context.Context, producer *edge.Producer, p *Publication) (edge.Receipt, error) {
	now := s.opts.Clock().UnixMilli()
	data, err := wire.BuildPlain(producer.Name(), now, p.Key, []byte(*p.Payload))
	if err != nil {
		return edge.Receipt{}, err
	}
	m, err := wire.ParseMessage(data)
	if err != nil {
		return edge.Receipt{}, err
	}
	grant, err := s.broker.Memory().Acquire(ctx, memory.PoolPublish, int64(len(data)))
	if err != nil {
		return edge.Receipt{}, err
	}
	facts := edge.EntryMetadata{Producer: producer.Name(), Messages: 1, KeyHash: m.Slot(), Key: m.PartitionKey, PublishTime: now}
	s.broker.Stamp(&facts)
	type answer struct {
		receipt edge.Receipt
		err     error
	}
	stored := make(chan answer, 1)
	producer.Publish(edge.Message{Meta: facts, Data: data, Lease: grant}, func(r edge.Receipt, err error) { stored <- answer{r, err} })
	select {
	case a := <-stored:
		return a.receipt, a.err
	case <-ctx.Done():
		return edge.Receipt{}, ctx.Err()
	}
}

// visitor is who publishes by a request: a client that lives as long as that.
type visitor struct{ r *http.Request }

// Ready is not told to shared producers.
func (visitor) Ready(int64) {}

// Closed is found out by the answer to the message.
func (visitor) Closed(error) {}

// Alive is true as long as somebody waits for the answer.
func (v visitor) Alive(context.Context) bool { return v.r.Context().Err() == nil }

// Address is the browser's.
func (v visitor) Address() string { return v.r.RemoteAddr }

// Principal is the role that was let in.
func (v visitor) Principal() string { return roleOf(v.r) }

// Version tells what the client is.
func (visitor) Version() string { return "wayside dashboard" }
