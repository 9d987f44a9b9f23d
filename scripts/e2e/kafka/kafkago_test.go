package kafka

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"regexp"
	"strings"
	"time"

	kafkago "github.com/segmentio/kafka-go"
)

func kafkaGo() client {
	return client{
		name:          "kafka-go",
		produce:       kafkaGoProduce,
		consume:       kafkaGoConsume,
		noEmptyFields: true,
		givesUp:       true,
	}
}

func kafkaGoProduce(ctx context.Context, to target, records iter.Seq[record]) error {
	// The default transport is shared, and a Writer asks for no acknowledgements by default.
	transport := &kafkago.Transport{}
	defer transport.CloseIdleConnections()

	w := &kafkago.Writer{
		Addr:                   kafkago.TCP(to.addr),
		Topic:                  to.topic,
		Transport:              transport,
		AllowAutoTopicCreation: true,
		RequiredAcks:           kafkago.RequireAll,
	}
	defer w.Close()

	if err := w.Compression.UnmarshalText([]byte(to.codec)); err != nil {
		return err
	}

	var messages []kafkago.Message
	for r := range records {
		out := kafkago.Message{Key: r.key, Value: r.value}
		if r.timestamp != 0 {
			out.Time = time.UnixMilli(r.timestamp)
		}

		for _, h := range r.headers {
			out.Headers = append(out.Headers, kafkago.Header{Key: h.name, Value: h.value})
		}

		messages = append(messages, out)
	}

	return w.WriteMessages(ctx, messages...)
}

func kafkaGoConsume(ctx context.Context, addr, topic, group string, m *member) error {
	partition := regexp.MustCompile(`partition:(\d+)`)
	log := func(format string, args ...any) { // only the log has the assignment
		if !strings.HasPrefix(format, "subscribed to topics") {
			return
		}

		var partitions []int32
		for _, match := range partition.FindAllStringSubmatch(fmt.Sprintf(format, args...), -1) {
			partitions = append(partitions, int32(number(match[1])))
		}

		m.assign(partitions)
	}
	reader := kafkago.NewReader(kafkago.ReaderConfig{
		Brokers: []string{addr},
		Topic:   topic,
		GroupID: group,
		Logger:  kafkago.LoggerFunc(log),
	})
	defer reader.Close()

	for {
		in, err := reader.FetchMessage(ctx)
		if err == nil && in.Offset+1 == in.HighWaterMark { // ReadMessage would wait for a commit of each record
			err = reader.CommitMessages(ctx, in)
		}

		_, dialFailed := errors.AsType[*net.OpError](err)
		switch {
		case ctx.Err() != nil:
			return nil
		case dialFailed || errors.Is(err, context.Canceled):
			continue // from the fourth on, the reader reports each failed or canceled dial, and tries again
		case err != nil:
			return err
		}

		r := record{
			key:       in.Key,
			value:     in.Value,
			timestamp: in.Time.UnixMilli(),
			partition: int32(in.Partition),
			offset:    in.Offset,
		}
		for _, h := range in.Headers {
			r.headers = append(r.headers, header{h.Key, h.Value})
		}

		m.receive(r)
	}
}
