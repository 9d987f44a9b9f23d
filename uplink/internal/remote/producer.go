package remote

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"wayside/edge"
	"wayside/uplink/internal/datacap"
	"wayside/wire/pulsarpb"
)

// Producer wraps one producer of the official client, from its creation to its first failure. It
// never reconnects: when the connection ends, all sends in flight are in doubt. This keeps the
// client from resending by itself, which it does up to 1,700 times a second when the cloud refuses
// a send.
type Producer struct {
	client         *client
	inner          pulsar.Producer
	producerIDs    []uint64 // one per partition
	LastSequenceID int64    // highest sequence ID that the cloud had for the name, or -1
	post           func(Result)
	OpenedAt       time.Time
	bytes          atomic.Int64    // passed to the client and not yet called back
	reservedBytes  atomic.Int64    // wire bytes still reserved in the meter
	failed         atomic.Bool     // a send has failed
	lost           atomic.Bool     // the connection has ended
	receipt        batchReceipt    // owned by the connection's reader goroutine, which delivers all receipts
	flushes        sync.WaitGroup  // flushes in progress
	ctx            context.Context // canceled when the producer is closed or its connection ends
	cancel         context.CancelFunc
	sendTimer      *time.Timer   // cancels ctx if sends block for too long; nil before the first
	closed         chan struct{} // closed when the inner Close has returned

	crypto passthroughCrypto // used only for encrypted and precompressed messages
	bypass *payloadBypass    // nil unless the producer neither compresses nor uses crypto
	packed compressionMeter  // used only if the client compresses
}

// never is a delay that disables one of the client's timers.
const never = 1000 * time.Hour

// noLimit disables the client's batch size limit, because the planner sets the batch bounds.
const noLimit = 1 << 30

// ProducerOptions describe a producer. The official client fixes them when it creates one.
type ProducerOptions struct {
	Topic, Name string
	BatchSize   int // messages at which the client closes a batch
	MaxPending  int // messages
	Encoding    Encoding
	Schema      Schema // the schema to connect with if the topic requires one, or nil
}

// Result is the outcome of a send, or the end of the producer's connection.
type Result struct {
	Producer *Producer
	// Disconnected is set if the connection has ended. The remaining fields are then zero.
	Disconnected bool
	Index        uint64        // the index of the message, which in a receipt is the last of its batch
	Before       []uint64      // the other indexes of a confirmed batch
	ID           edge.Position // the position in a receipt, or {-1, -1} if the cloud dropped the send as a duplicate
	Err          error
}

// OpenProducer creates a producer. It blocks until the cloud answers. post receives the results
// on the goroutines of the client, and must not block.
func (p *Pool) OpenProducer(ctx context.Context, opts ProducerOptions, post func(Result)) (*Producer, error) {
	release, err := p.compressor.acquire(ctx, opts.Encoding.Compression)
	if err != nil {
		return nil, err
	}
	defer release()
	c, err := p.acquire()
	if err != nil {
		return nil, err
	}
	pr := &Producer{client: c, post: post, OpenedAt: time.Now(), closed: make(chan struct{})}
	pr.ctx, pr.cancel = context.WithCancel(context.Background())
	var encryption *pulsar.ProducerEncryptionInfo
	switch {
	case opts.Encoding.encryption != "" || opts.Encoding.Precompressed:
		encryption = &pulsar.ProducerEncryptionInfo{MessageCrypto: &pr.crypto}
	case compressionOf(opts.Encoding.Compression) == pulsar.NoCompression:
		pr.bypass = &payloadBypass{}
		encryption = &pulsar.ProducerEncryptionInfo{MessageCrypto: pr.bypass}
	default:
		encryption = &pulsar.ProducerEncryptionInfo{MessageCrypto: &pr.packed}
	}
	pr.reserve(datacap.ProducerCost)
	pr.inner, err = p.compressor.create(c, pulsar.ProducerOptions{
		Topic:                           opts.Topic,
		Name:                            opts.Name,
		SendTimeout:                     -1, // flow.Watchdog detects timeouts
		MaxPendingMessages:              opts.MaxPending,
		CompressionType:                 compressionOf(opts.Encoding.Compression),
		Schema:                          opts.Schema,
		Encryption:                      encryption,
		BatchingMaxMessages:             uint(opts.BatchSize),
		BatchingMaxSize:                 noLimit,
		BatchingMaxPublishDelay:         never,
		PartitionsAutoDiscoveryInterval: never,
		BackOffPolicyFunc:               pr.reconnecting,
	})
	if err != nil {
		pr.cancel()
		pr.release(datacap.ProducerCost)
		c.release()
		return nil, err
	}
	pr.release(datacap.ProducerCost - datacap.FrameCost) // the rest covers closing it
	pr.readPrivateFields()
	c.sendErrors.add(pr)
	return pr, nil
}

// readPrivateFields reads two values that the client has but does not export: the producer's ID,
// and the last_sequence_id of PRODUCER_SUCCESS (its LastSequenceID method ignores that field).
func (pr *Producer) readPrivateFields() {
	pr.LastSequenceID = -1
	for _, p := range partitionProducers(pr.inner) {
		if id := privateField[uint64](p, "producerID"); id != nil {
			pr.producerIDs = append(pr.producerIDs, *id)
		}
		if next := privateField[*uint64](p, "sequenceIDGenerator"); next != nil && *next != nil {
			pr.LastSequenceID = max(int64(**next)-1, -1)
		}
	}
}

// reserve reserves wire bytes in the meter. release returns them once they are sent or abandoned.
func (pr *Producer) reserve(cost int64) {
	pr.reservedBytes.Add(cost)
	pr.client.pool.meter.Reserve(cost)
}

func (pr *Producer) release(cost int64) {
	if pr.reservedBytes.Add(-cost) >= 0 { // otherwise Close has already released them
		pr.client.pool.meter.Release(cost)
	}
}

func compressionOf(codec Codec) pulsar.CompressionType {
	switch codec {
	case codecLZ4:
		return pulsar.LZ4
	case CodecZstd:
		return pulsar.ZSTD
	case codecZlib:
		return pulsar.ZLib
	case codecSnappy:
		return pulsar.SNAPPY
	}
	return pulsar.NoCompression
}

// reconnecting is called by the client at the start of each reconnect, before it resends anything.
// It reports the disconnect and blocks until the producer is closed, after which the client gives
// up.
func (pr *Producer) reconnecting() backoff.Policy {
	pr.lost.Store(true)
	pr.client.pool.needsPreflight.Store(true)
	pr.client.pool.Pacer.onLoss()
	pr.post(Result{Producer: pr, Disconnected: true})
	pr.cancel()
	<-pr.closed
	return &backoff.DefaultBackoff{}
}

// Unbatched returns a DeliverAt value that keeps a message out of batches. The client sends any
// message with a delivery time by itself, but writes only a positive time to the metadata.
func Unbatched() time.Time { return time.Unix(0, 0) }

// Flush closes the open batch. It does not block, although the client waits for all receipts.
func (pr *Producer) Flush() {
	pr.flushes.Go(func() { _ = pr.inner.FlushWithCtx(pr.ctx) }) // errors are reported per message
}

// ClosingProducer tracks a producer that is being closed, without retaining its memory.
type ClosingProducer struct {
	client *client
	closed <-chan struct{}
}

// closeGrace delays closing a producer whose connection has ended, while the client may still be
// reading receipts. A receipt for a message that Close fails at the same moment crashes the process
// or confirms another message. (In v0.19.0 to v0.21.0, ReceivedSendReceipt races with
// failPendingMessages over pooled requests.)
const closeGrace = 250 * time.Millisecond

// Close closes the producer in the background, because that can block on a dead peer. Send and
// Flush must not be called afterward. It returns nil if the connection has already ended.
func (pr *Producer) Close() *ClosingProducer {
	pr.cancel()
	pr.client.sendErrors.remove(pr)
	lost := pr.lost.Load()
	pr.client.pool.wg.Go(func() {
		pr.flushes.Wait()
		if lost {
			<-time.After(closeGrace)
		}
		pr.inner.Close()
		pr.client.pool.meter.Release(pr.reservedBytes.Swap(0))
		close(pr.closed)
		pr.client.addLeaked(pr.bytes.Load())
		pr.client.release()
	})
	if lost {
		return nil
	}
	return &ClosingProducer{pr.client, pr.closed}
}

// AwaitClose waits up to timeout for the producer to close, because the cloud allows only one
// producer per name. It returns immediately for a nil receiver or a retired client.
func (p *ClosingProducer) AwaitClose(timeout time.Duration) {
	if p == nil || p.client.isRetired() {
		return
	}
	t := time.NewTimer(timeout)
	defer t.Stop()
	select {
	case <-p.closed:
	case <-t.C:
	}
}

// CompressedPercent returns the size of the last send after compression, from 1 to 100 percent. It is 0
// if the producer has compressed nothing.
func (pr *Producer) CompressedPercent() int { return int(pr.packed.percent.Load()) }

// ConnectionLost reports whether the producer's connection has ended.
func (pr *Producer) ConnectionLost() bool { return pr.lost.Load() }

// Disconnected reports whether the connection has ended or its client was retired.
func (pr *Producer) Disconnected() bool { return pr.lost.Load() || pr.client.isRetired() }

// HasFailed reports whether a send has failed. Nothing more may be sent then.
func (pr *Producer) HasFailed() bool { return pr.failed.Load() }

// SendContext returns the context for sends, which ends with the producer or its connection. Unless stop is called
// within timeout, it ends then, and the producer can send nothing more. Calls must not overlap.
func (pr *Producer) SendContext(timeout time.Duration) (ctx context.Context, stop func() bool) {
	if pr.sendTimer == nil {
		pr.sendTimer = time.AfterFunc(timeout, pr.cancel)
	} else {
		pr.sendTimer.Reset(timeout)
	}
	return pr.ctx, pr.sendTimer.Stop
}

// ConnContext returns a context that ends with the producer or its connection.
func (pr *Producer) ConnContext() context.Context { return pr.ctx }

// Partitions returns the number of partitions that the producer writes to, at least 1.
func (pr *Producer) Partitions() int {
	if p, ok := pr.inner.(interface{ NumPartitions() uint32 }); ok {
		return int(p.NumPartitions())
	}
	return 1
}

// HasOnePartition reports whether the producer's topic is partitioned with a single partition. Partitions
// does not distinguish that from a topic without partitions.
func (pr *Producer) HasOnePartition() bool {
	all := partitionProducers(pr.inner)
	return len(all) == 1 && all[0].Topic() == pr.inner.Topic()+"-partition-0"
}

// Message is a message to send. Its byte slices must not be modified after it is sent.
type Message struct {
	SequenceID       int64
	Key, OrderingKey string
	Properties       map[string]string
	EventTime        time.Time
	// DeliverAt is the delivery time. A message that has one is not batched; see Unbatched.
	DeliverAt           time.Time
	Schema              Schema
	ReplicationClusters []string

	payload    []byte      // the payload for the client, which sends nil as a null value
	ciphertext *ciphertext // replaces payload; nil unless the message is encrypted or precompressed
}

// SetPayload sets the payload, or a null value. If format is not nil, payload is already encrypted
// or compressed as format says, and the producer must have the matching encoding.
func (m *Message) SetPayload(payload []byte, null bool, format *pulsarpb.MessageMetadata) {
	m.payload, m.ciphertext = payload, nil
	if format != nil {
		m.ciphertext = &ciphertext{format, payload}
		m.payload = m.ciphertext.placeholder()
	}
	switch {
	case null:
		m.payload = nil
	case m.payload == nil:
		m.payload = []byte{}
	}
}

// PayloadSize returns the bytes of the payload that is sent.
func (m *Message) PayloadSize() int {
	if m.ciphertext != nil {
		return len(m.ciphertext.payload)
	}
	return len(m.payload)
}

// pendingSend is a message that the official client holds.
type pendingSend struct {
	pulsar.ProducerMessage
	sequence int64 // SequenceID points to it
	producer *Producer
	index    uint64
	size     int
	cost     int64
	bypassed bool // Payload is a token of the payloadBypass
}

// Send hands m to the client. It may wait for the client's memory until ctx ends. index identifies
// m in the result. size is its bytes, and frames is 0 if it joins an open batch and 1 otherwise.
func (pr *Producer) Send(ctx context.Context, index uint64, size, frames int, m *Message) {
	p := &pendingSend{sequence: m.SequenceID, producer: pr, index: index, size: size, cost: datacap.WireCost(size, frames)}
	p.ProducerMessage = pulsar.ProducerMessage{
		Payload: m.payload, Key: m.Key, OrderingKey: m.OrderingKey, Properties: m.Properties, SequenceID: &p.sequence,
		EventTime: m.EventTime, DeliverAt: m.DeliverAt, Schema: m.Schema, ReplicationClusters: m.ReplicationClusters,
	}
	pr.reserve(p.cost)
	pr.bytes.Add(int64(size))
	if m.ciphertext != nil {
		pr.crypto.push(m.ciphertext)
	}
	isUnbatched := m.DeliverAt.UnixNano() >= 0 // The client uses the same test.
	if pr.bypass != nil && isUnbatched && len(m.payload) > bypassAbove {
		p.Payload, p.bypassed = pr.bypass.add(m.payload), true
	}
	pr.inner.SendAsync(ctx, &p.ProducerMessage, p.onResult)
}

func (p *pendingSend) onResult(id pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
	pr := p.producer
	if err != nil {
		pr.bytes.Add(-int64(p.size))
		pr.release(p.cost)
		pr.failed.Store(true)
		if p.bypassed {
			pr.bypass.failed.Store(true)
		}
		pr.post(Result{Producer: pr, Index: p.index, Err: err})
		return
	}
	r := &pr.receipt
	r.bytes, r.cost = r.bytes+int64(p.size), r.cost+p.cost
	if others := id.BatchSize() - 1; id.BatchIdx() < others && id.BatchIdx() >= 0 {
		if r.before == nil {
			r.before = make([]uint64, 0, others)
		}
		r.before = append(r.before, p.index)
		return
	}
	res := Result{Producer: pr, Index: p.index, Before: r.before, ID: edge.Position{Ledger: id.LedgerID(), Entry: id.EntryID()}}
	pr.bytes.Add(-r.bytes)
	pr.release(r.cost)
	*r = batchReceipt{}
	pr.post(res)
}

// batchReceipt collects the client's per-message callbacks for a batch, so that one Result is
// posted for all.
type batchReceipt struct {
	before      []uint64 // indexes
	bytes, cost int64
}
