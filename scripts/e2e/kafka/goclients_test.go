package kafka

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

func franz() client { return client{name: "franz-go", produce: franzProduce, consume: franzConsume} }

func franzProduce(ctx context.Context, to target, records iter.Seq[record]) error {
	codec := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}[to.codec]
	options := []kgo.Opt{kgo.SeedBrokers(to.addr), kgo.AllowAutoTopicCreation(), kgo.ProducerBatchCompression(codec)}
	if to.kills {
		const backoff = 50 * time.Millisecond
		// The proxy accepts and closes connections while the broker is down, which franz-go would take
		// for a TLS listener.
		options = append(options, kgo.AlwaysRetryEOF(), kgo.StopProducerOnDataLossDetected(),
			kgo.MetadataMinAge(backoff),
			kgo.RetryBackoffFn(func(int) time.Duration { return backoff }))
	}

	c, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	for r := range records {
		out := &kgo.Record{Topic: to.topic, Key: r.key, Value: r.value}
		if r.timestamp != 0 {
			out.Timestamp = time.UnixMilli(r.timestamp)
		}

		for _, h := range r.headers {
			out.Headers = append(out.Headers, kgo.RecordHeader{Key: h.name, Value: h.value})
		}

		c.Produce(ctx, out, func(_ *kgo.Record, err error) {
			if err != nil {
				fail(err)
			}
		})
		if ctx.Err() != nil {
			break
		}
	}

	c.Flush(ctx) // it fails only if ctx is done

	return context.Cause(ctx)
}

func franzConsume(ctx context.Context, addr, topic, group string, m *member) error {
	// The default balancer is cooperative, so the callbacks report changes.
	added := func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
		m.assign(append(m.assigned(), partitions[topic]...))
	}
	lost := func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
		m.assign(slices.DeleteFunc(m.assigned(), func(p int32) bool { return slices.Contains(partitions[topic], p) }))
	}
	revoked := func(ctx context.Context, c *kgo.Client, partitions map[string][]int32) {
		c.CommitUncommittedOffsets(ctx) // in place of the default callback
		lost(ctx, c, partitions)
	}
	c, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group),
		kgo.OnPartitionsAssigned(added), kgo.OnPartitionsRevoked(revoked), kgo.OnPartitionsLost(lost))
	if err != nil {
		return err
	}
	defer c.Close()

	for ctx.Err() == nil {
		fetches := c.PollFetches(ctx)
		for _, e := range fetches.Errors() {
			if _, rejoins := errors.AsType[*kgo.ErrGroupSession](e.Err); !rejoins && ctx.Err() == nil {
				return e.Err
			}
		}

		for in := range fetches.RecordsAll() {
			r := record{
				key:       in.Key,
				value:     in.Value,
				timestamp: in.Timestamp.UnixMilli(),
				partition: in.Partition,
				offset:    in.Offset,
			}
			for _, h := range in.Headers {
				r.headers = append(r.headers, header{h.Key, h.Value})
			}

			m.receive(r)
		}
	}

	return nil
}

// saramaClient returns Sarama. Unless it negotiates, it sends the request versions of Kafka 2.8, as
// its older releases do.
func saramaClient(name string, negotiates bool) client {
	config := func() *sarama.Config {
		c := sarama.NewConfig()
		c.ApiVersionsRequest = negotiates
		c.Producer.Return.Successes = true // SyncProducer requires it
		c.Consumer.Offsets.Initial = sarama.OffsetOldest

		return c
	}

	return client{
		name: name, givesUp: true,
		produce: func(_ context.Context, to target, records iter.Seq[record]) error {
			return saramaProduce(config(), to, records)
		},
		consume: func(ctx context.Context, addr, topic, group string, m *member) error {
			return saramaConsume(ctx, config(), addr, topic, group, m)
		},
	}
}

func saramaProduce(config *sarama.Config, to target, records iter.Seq[record]) error {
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

func saramaConsume(ctx context.Context, config *sarama.Config, addr, topic, group string, m *member) error {
	g, err := sarama.NewConsumerGroup([]string{addr}, group, config)
	if err != nil {
		return err
	}

	// Consume returns at each rebalance, and with an error while the broker is down.
	for ctx.Err() == nil {
		if g.Consume(ctx, []string{topic}, saramaHandler{m, topic}) != nil {
			time.Sleep(100 * time.Millisecond)
		}
	}

	return g.Close()
}

type saramaHandler struct {
	member *member
	topic  string
}

func (h saramaHandler) Setup(s sarama.ConsumerGroupSession) error {
	h.member.assign(s.Claims()[h.topic])
	return nil
}

func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h saramaHandler) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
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
