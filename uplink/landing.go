package uplink

import (
	"context"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// landing caches the local producers of a downlink. They all use deduplication, so an entry
// is stored once even if the process dies between the commit and the acknowledgement.
type landing struct {
	up   *Uplink
	most int // producers open at a time
	turn int

	producers map[landed]*landingProducer
}

type landed struct {
	topic edge.TopicName
	name  string
}

type landingProducer struct {
	*edge.Producer
	used int
}

// openProducers bounds the producers that are kept, beside two for each partition.
const openProducers = 16

// probe returns an error if the target topic of d does not accept a producer now.
func (l *landing) probe(ctx context.Context, d *downlink) error {
	to := d.to
	n, err := l.up.broker.Metadata(edge.ForBrokerTopic(ctx), to, true)
	if err != nil {
		return err
	}
	if n > 0 {
		to = to.WithPartition(0)
	}
	_, err = l.producer(ctx, landed{to, lineOf(l.up.o.URL, d.from.String(), d.Subscription)})
	return err
}

// producer is the open one of a name, or a new one in place of that which was used
// longest ago.
func (l *landing) producer(ctx context.Context, at landed) (*edge.Producer, error) {
	l.turn++
	if p := l.producers[at]; p != nil {
		p.used = l.turn
		return p.Producer, nil
	}
	t, err := l.up.broker.Open(edge.ForBrokerTopic(ctx), at.topic, true)
	if err != nil {
		return nil, err
	}
	p, err := t.AddProducer(ctx, edge.ProducerOptions{Name: at.name, UserProvided: true, Deduplicate: true, Own: true}, nobody{}, self{})
	if err != nil {
		return nil, err
	}
	if len(l.producers) >= l.most {
		var oldest landed
		for k, q := range l.producers {
			if o := l.producers[oldest]; o == nil || q.used < o.used {
				oldest = k
			}
		}
		l.producers[oldest].Close(func() {})
		delete(l.producers, oldest)
	}
	if l.producers == nil {
		l.producers = map[landed]*landingProducer{}
	}
	l.producers[at] = &landingProducer{p, l.turn}
	return p, nil
}

// leave gives the producers up.
func (l *landing) leave() {
	for _, p := range l.producers {
		p.Close(func() {})
	}
	clear(l.producers)
}

// maxStoredKey is the longest key, in bytes, that is kept in entry metadata, as for local clients.
const maxStoredKey = 64 << 10

// downlinkMessage builds a local entry that is marked as coming from the cloud. producer and
// sequence identify it for deduplication; meta keeps those of the original producer. The
// caller sets the grant.
func (u *Uplink) downlinkMessage(meta *pulsarpb.MessageMetadata, payload []byte, producer string, sequence int64) (edge.Message, error) {
	data, err := wire.Build(meta, payload)
	if err != nil {
		return edge.Message{}, err
	}
	var m wire.Message
	if err := m.ParseStored(data); err != nil {
		return edge.Message{}, err
	}
	f := u.facts(&m, producer)
	f.Downlink, f.DeliverAt = true, m.DeliverAt
	f.SequenceID, f.HighestSequenceID = sequence, sequence+int64(f.Messages)-1
	if len(f.Key) > maxStoredKey {
		f.Key, f.KeyBinary = nil, false
	}
	return edge.Message{Meta: f, Data: data}, nil
}

// facts states those of an entry of our own making.
func (u *Uplink) facts(m *wire.Message, producer string) edge.EntryMetadata {
	f := edge.EntryMetadata{
		Producer: producer, SequenceID: m.SequenceID, HighestSequenceID: m.SequenceID,
		Messages: m.NumMessages, Batch: m.Batch, Encrypted: m.EncryptionKeys > 0, KeyHash: m.Slot(),
		Key: m.PartitionKey, KeyBinary: m.PartitionKeyB64, Tombstone: m.NullValue,
		PublishTime: m.PublishTime, Event: m.EventTime, Schema: m.SchemaVersion,
	}
	if m.IsChunk() {
		f.Chunk = edge.Chunk{UUID: string(m.UUID), ID: m.ChunkID, Total: m.NumChunks}
	}
	u.broker.Stamp(&f)
	return f
}
