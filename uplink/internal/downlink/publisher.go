package downlink

import (
	"context"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/local"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// publisher caches the local producers of a downlink. They all use deduplication, so an entry
// is stored once even if the process dies between the commit and the acknowledgement.
type publisher struct {
	cfg          *Config
	maxProducers int // producers open at a time
	lruClock     int

	producers map[producerKey]*cachedProducer
}

type producerKey struct {
	topic       edge.TopicName
	name        string
	deadLetters bool // topic is the dead-letter topic
}

type cachedProducer struct {
	*inproc.Producer
	used int
}

// baseProducerCache is the size of the producer cache, in addition to two per partition.
const baseProducerCache = 16

// probe returns the incarnation ID of the target topic of d, or an error if it does not accept a producer now.
func (pub *publisher) probe(ctx context.Context, d *route.DownlinkRule) (incarnation string, err error) {
	to := d.Target
	n, err := pub.cfg.Broker.PartitionMetadata(catalog.WithSystemTopic(ctx), to, broker.CreateIfMissing)
	if err != nil {
		return "", err
	}

	if n > 0 {
		to = to.WithPartition(0)
	}

	_, err = pub.producer(ctx, producerKey{topic: to, name: streamName(pub.cfg.URL, d.Source.String(), d.Stream)})
	if err != nil {
		return "", err
	}

	t, err := pub.cfg.Broker.Open(catalog.WithSystemTopic(ctx), to, broker.MustExist)
	if err != nil {
		return "", err
	}

	return t.IncarnationID(), nil
}

// producer returns a cached producer or opens one, evicting the least recently used if the cache is
// full.
func (pub *publisher) producer(ctx context.Context, key producerKey) (*inproc.Producer, error) {
	pub.lruClock++
	if p := pub.producers[key]; p != nil {
		p.used = pub.lruClock
		return p.Producer, nil
	}

	open := local.OpenProducer
	if key.deadLetters {
		open = dlq.OpenProducer
	}

	p, err := open(catalog.WithSystemTopic(ctx), pub.cfg.Broker, key.topic, key.name)
	if err != nil {
		return nil, err
	}

	if len(pub.producers) >= pub.maxProducers {
		var oldest producerKey
		for k, q := range pub.producers {
			if o := pub.producers[oldest]; o == nil || q.used < o.used {
				oldest = k
			}
		}

		pub.producers[oldest].Close()
		delete(pub.producers, oldest)
	}

	if pub.producers == nil {
		pub.producers = map[producerKey]*cachedProducer{}
	}

	pub.producers[key] = &cachedProducer{p, pub.lruClock}

	return p, nil
}

// close closes all cached producers.
func (pub *publisher) close() {
	for _, p := range pub.producers {
		p.Close()
	}

	clear(pub.producers)
}

// downlinkMessage builds a local entry that is marked as coming from the cloud. The name of p
// and sequence identify it for deduplication; meta keeps those of the original producer.
func downlinkMessage(
	p *inproc.Producer, meta *pulsarpb.MessageMetadata, payload []byte, sequence int64,
) (edge.Message, error) {
	data, err := wire.Build(meta, payload)
	if err != nil {
		return edge.Message{}, err
	}

	m, err := p.NewMessage(data)
	m.Meta.Downlink = true
	m.Meta.SequenceID = sequence
	m.Meta.HighestSequenceID = sequence + int64(m.Meta.Messages) - 1

	return m, err
}
