package kafka

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/Shopify/sarama"
)

// oldSarama returns Sarama 1.38, which sends the request versions of Kafka 1.0 or earlier without asking.
// Its types differ from those of the current Sarama, because its module has another path.
func oldSarama() client {
	return client{
		name:     "sarama-1.38",
		produce:  oldSaramaProduce,
		consume:  oldSaramaConsume,
		noCodecs: []string{"zstd"},
		givesUp:  true,
	}
}

func oldSaramaProduce(_ context.Context, to target, records iter.Seq[record]) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true // SyncProducer requires it
	if err := config.Producer.Compression.UnmarshalText([]byte(to.codec)); err != nil {
		return err
	}

	p, err := sarama.NewSyncProducer([]string{to.addr}, config)
	if err != nil {
		return err
	}
	defer p.Close()

	encoder := func(b []byte) sarama.Encoder {
		if b == nil {
			return nil
		}

		return sarama.ByteEncoder(b)
	}
	var messages []*sarama.ProducerMessage
	for r := range records {
		out := &sarama.ProducerMessage{Topic: to.topic, Key: encoder(r.key), Value: encoder(r.value)}
		if r.timestamp != 0 {
			out.Timestamp = time.UnixMilli(r.timestamp)
		}

		for _, h := range r.headers {
			out.Headers = append(out.Headers, sarama.RecordHeader{Key: []byte(h.name), Value: h.value})
		}

		messages = append(messages, out)
	}

	err = p.SendMessages(messages)
	if all, ok := errors.AsType[sarama.ProducerErrors](err); ok {
		return all[0]
	}

	return err
}

func oldSaramaConsume(ctx context.Context, addr, topic, group string, m *member) error {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	g, err := sarama.NewConsumerGroup([]string{addr}, group, config)
	if err != nil {
		return err
	}

	// Consume returns at each rebalance, and with an error while the broker is down.
	for ctx.Err() == nil {
		if g.Consume(ctx, []string{topic}, oldSaramaHandler{m, topic}) != nil {
			time.Sleep(100 * time.Millisecond)
		}
	}

	return g.Close()
}

type oldSaramaHandler struct {
	member *member
	topic  string
}

func (h oldSaramaHandler) Setup(s sarama.ConsumerGroupSession) error {
	h.member.assign(s.Claims()[h.topic])
	return nil
}

func (oldSaramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h oldSaramaHandler) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for in := range claim.Messages() {
		r := record{
			key:       in.Key,
			value:     in.Value,
			timestamp: in.Timestamp.UnixMilli(),
			partition: in.Partition,
			offset:    in.Offset,
		}
		for _, h := range in.Headers {
			r.headers = append(r.headers, header{string(h.Key), h.Value})
		}

		s.MarkMessage(in, "")
		h.member.receive(r)
	}

	return nil
}
