package downlink

import (
	"context"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/inproc"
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
	topic edge.TopicName
	name  string
}

type cachedProducer struct {
	*inproc.Producer
	used int
}

// baseProducerCache is the size of the producer cache, in addition to two per partition.
const baseProducerCache = 16

// probe returns an error if the target topic of d does not accept a producer now.
func (l *publisher) probe(ctx context.Context, d *route.DownlinkRule) error {
	to := d.Target
	n, err := l.cfg.Broker.PartitionMetadata(catalog.WithSystemTopic(ctx), to, true)
	if err != nil {
		return err
	}
	if n > 0 {
		to = to.WithPartition(0)
	}
	_, err = l.producer(ctx, producerKey{to, streamName(l.cfg.URL, d.Source.String(), d.Subscription)})
	return err
}

// producer returns a cached producer or opens one, evicting the least recently used if the cache is
// full.
func (l *publisher) producer(ctx context.Context, at producerKey) (*inproc.Producer, error) {
	l.lruClock++
	if p := l.producers[at]; p != nil {
		p.used = l.lruClock
		return p.Producer, nil
	}
	p, err := local.OpenProducer(catalog.WithSystemTopic(ctx), l.cfg.Broker, at.topic, at.name)
	if err != nil {
		return nil, err
	}
	if len(l.producers) >= l.maxProducers {
		var oldest producerKey
		for k, q := range l.producers {
			if o := l.producers[oldest]; o == nil || q.used < o.used {
				oldest = k
			}
		}
		l.producers[oldest].Close()
		delete(l.producers, oldest)
	}
	if l.producers == nil {
		l.producers = map[producerKey]*cachedProducer{}
	}
	l.producers[at] = &cachedProducer{p, l.lruClock}
	return p, nil
}

// close closes all cached producers.
func (l *publisher) close() {
	for _, p := range l.producers {
		p.Close()
	}
	clear(l.producers)
}

// downlinkMessage builds a local entry that is marked as coming from the cloud. The name of p
// and sequence identify it for deduplication; meta keeps those of the original producer.
func downlinkMessage(p *inproc.Producer, meta *pulsarpb.MessageMetadata, payload []byte, sequence int64) (edge.Message, error) {
	data, err := wire.Build(meta, payload)
	if err != nil {
		return edge.Message{}, err
	}
	m, err := p.NewMessage(data)
	m.Meta.Downlink = true
	m.Meta.SequenceID, m.Meta.HighestSequenceID = sequence, sequence+int64(m.Meta.Messages)-1
	return m, err
}
