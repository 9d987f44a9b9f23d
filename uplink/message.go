package uplink

import (
	"bytes"
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/api"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// item is a message in the planner's window.
type item = plan.Item[message]

// message is a decoded message to forward or dead-letter. Its byte slices point into the stored or
// the decompressed entry.
type message struct {
	entry    *entryRef       // its source entry
	encoding remote.Encoding // the encoding that its producer needs
	sendEnd  uint64          // end of its last send in the shared window; 0 before the first

	payload     []byte
	properties  []wire.Property
	key         []byte
	orderingKey []byte
	eventTime   int64 // Unix milliseconds; 0 uses the publish time
	deliverAt   int64 // Unix milliseconds; 0 for immediate delivery
	sequence    int64 // sequence ID from the local producer
	batchIndex  int32 // -1 if not batched
	schema      remote.Schema

	replicateTo []string                  // clusters that the producer restricted replication to
	format      *pulsarpb.MessageMetadata // see storedFormat; nil for a plain payload
	null        bool                      // the value is null
	recompress  bool                      // the message was published compressed and exceeds largeMessage
	altered     alterations

	precompressed bool   // payload is zstd-compressed as format says; see precompress
	sum           uint32 // plan.Fingerprint.Sum of a precompressed message
}

// entryRef holds the memory and metadata of an entry whose messages are in the window.
type entryRef struct {
	position     edge.Position
	ackPosition  edge.Position // where its commit moves the cursor: position, or that of skipped entries after it
	publishTime  int64         // Unix milliseconds
	receiveTime  int64         // the time by the broker's clock, in Unix milliseconds
	receiveMono  int64         // receive time since boot
	boot         uint64        // boot ID for receiveMono
	producer     string        // set only for route.ProvenanceFull
	entry        *edge.Entry   // set only for a chunk or an undecoded entry
	lease        memory.Lease  // the memory of the stored entry
	decodedLease memory.Lease  // the memory of the decompressed or assembled payload
	oversized    *budget       // the holder of the turn in the oversizedQueue for this entry, or nil
	bytes        int64         // its contribution to budget.heldBytes
	refs         int           // number of its items in the window
	isChunk      bool          // held by the assembler, outside the window
}

func (r *reader) newEntryRef(d *edge.Delivery) *entryRef {
	ref := new(entryRef)
	ref.position, ref.ackPosition, ref.publishTime = d.Entry.Position, d.Entry.Position, d.Entry.Meta.PublishTime
	ref.lease, ref.bytes = d.Lease, int64(len(d.Entry.Data))
	ref.receiveTime, ref.receiveMono, ref.boot = d.Entry.Meta.ReceiveTime, d.Entry.Meta.ReceiveMono, d.Entry.Meta.Boot
	if r.route.Provenance == route.ProvenanceFull {
		ref.producer, _ = edge.SplitProducerKey(d.Entry.Meta.Producer)
		if m := new(wire.Message); r.name.IsRouteQueue() && m.ParseStored(d.Entry.Data) == nil { // the copier is not the producer
			ref.producer = string(m.ProducerName)
		}
	}
	return ref
}

// release releases all memory of the entry.
func (ref *entryRef) release() {
	ref.lease.Release()
	ref.releaseDecoded()
}

// releaseDecoded releases the memory of the decompressed or assembled payload.
func (ref *entryRef) releaseDecoded() {
	ref.decodedLease.Release()
	if b := ref.oversized; b != nil {
		b.link.oversized.leave(b)
	}
}

// merge takes over the memory of o.
func (ref *entryRef) merge(o *entryRef) {
	ref.lease.JoinOrRelease(o.lease)
	o.releaseDecoded()
	ref.bytes += o.bytes
}

// messageOverhead is added to the size of each message, for its wire headers and its place in the
// window.
const messageOverhead = 64

// size returns the bytes that m counts for in windows and batches.
func (m *message) size() int {
	n := messageOverhead + len(m.payload) + len(m.key) + len(m.orderingKey)
	for _, p := range m.properties {
		n += len(p.Key) + len(p.Value) + 6
	}
	for _, cluster := range m.replicateTo {
		n += len(cluster) + 2
	}
	if m.format != nil {
		n += proto.Size(m.format)
	}
	return n
}

// undecodedItem returns one item that dead-letters the whole entry.
func (ref *entryRef) undecodedItem(e *edge.Entry, reason string) []item {
	kept := *e
	ref.entry = &kept
	return []item{{First: e.Index, Last: e.LastIndex(), Size: len(e.Data), DeadLetter: reason, Undecoded: true, Msg: message{entry: ref}}}
}

// fill initializes an item from message s of the entry that is being decoded. It works in place
// because items are large.
func (r *reader) fill(it *item, e *edge.Entry, s *wire.SingleMessage) {
	m, header := &it.Msg, &r.decoding.header
	m.payload, m.null, m.properties = s.Payload, s.NullValue, append([]wire.Property(nil), s.Properties...)
	m.eventTime, m.deliverAt, m.sequence, m.batchIndex = s.EventTime, max(e.Meta.DeliverAt, 0), s.SequenceID, -1
	m.schema, m.replicateTo, m.altered = header.schema.object, header.replicateTo, header.altered
	m.recompress = header.compressed && m.format == nil && len(m.payload) > largeMessage
	if s.HasKey && !s.NullKey {
		m.key = s.Key
	}
	if s.HasOrderingKey {
		m.orderingKey = s.OrderingKey
	}
	if e.Meta.Batch {
		m.batchIndex = int32(s.Index)
	}
	it.First = e.Index + uint64(s.Index)
	it.Last, it.Size = it.First, m.size()
	it.BatchKey, it.SchemaType = header.schema.batchKey, header.schema.schemaType
	if !r.route.MixOrderingKeys {
		it.BatchKey += "\x00" + string(m.orderingKey)
	}
	// Pulsar dispatches an entry by its ordering key, or else by its key. The client gives a batch
	// the key of its first message and no ordering key.
	ownOrderingKey := false
	if r.route.BatchByKey {
		it.BatchKey = header.schema.batchKey + "\x00" + string(m.key)
		ownOrderingKey = len(m.orderingKey) > 0 && !bytes.Equal(m.orderingKey, m.key)
	}

	// The client writes a schema version only into a batch, and a delivery time or a list of
	// clusters only into a single.
	unbatched := m.deliverAt != 0 || m.replicateTo != nil
	tooLargeForBatch := m.format != nil || m.recompress && len(m.payload) > r.link.opts.MaxMessageSize
	it.BatchOfOne = m.schema != nil && !unbatched && !tooLargeForBatch
	it.Unbatchable = unbatched || m.recompress || m.format != nil || ownOrderingKey
	switch {
	case m.encrypted():
		it.Msg.encoding, it.BatchOfOne = remote.EncryptedEncoding(m.format), e.Meta.Batch
	case m.recompress && r.route.Compression != route.CompressionZstd:
		it.Msg.encoding.Compression = remote.CodecZstd
	}
	if schema, ok := m.schema.(*schemaState); ok && schema.refusal != "" && r.now.Sub(schema.refusedAt) < schemaRefusalTTL {
		it.DeadLetter = schema.refusal
	}
	fromFile := schemaFile(m.schema) != ""
	if fromFile {
		r.checkPayload(it)
	}

	m.altered.addIf(len(e.Meta.Schema) > 0 && (m.schema == nil || fromFile) || m.schema != nil && !it.BatchOfOne, AlteredSchemaVersion)
	m.altered.addIf(s.KeyB64 && len(m.key) > 0, AlteredBinaryKey)
	m.altered.addIf(s.NullKey, AlteredNullKey)
	m.altered.addIf(s.HasKey && !s.NullKey && len(s.Key) == 0 || s.HasOrderingKey && len(s.OrderingKey) == 0, AlteredEmptyKey)
	m.altered.addIf(clampTime(m.eventTime) != m.eventTime, AlteredEventTime)
	m.altered.addIf(clampTime(m.deliverAt) != m.deliverAt, AlteredDeliverAt)
	r.link.precompress(it, header.zstdPayload, len(e.Data))
}

// properties returns the producer's properties and those that the uplink adds.
// It completes the message's alterations.
func (s *stream) properties(it *item, incarnation string) map[string]string {
	m := &it.Msg
	if len(m.properties) == 0 && m.altered == 0 && s.route.Provenance == route.ProvenanceNone {
		return nil
	}
	all := map[string]string{}
	for _, p := range m.properties {
		all[string(p.Key)] = string(p.Value)
	}
	m.altered.addIf(len(all) < len(m.properties), AlteredDuplicateProperty)
	if all[edge.ExpiryProperty] != "" && all[edge.ExpiryStartProperty] == "" {
		all[edge.ExpiryStartProperty] = strconv.FormatInt(s.link.receiveTime(m.entry), 10)
	}
	if s.route.Provenance != route.ProvenanceNone {
		m.setProperty(all, plan.OriginProperty, incarnation+":"+strconv.FormatUint(it.First, 10))
		if s.route.Order == route.OrderLiveFirst {
			m.setProperty(all, "wayside.lane", strconv.Itoa(s.shard.Lane))
		}
	}
	if s.route.Provenance == route.ProvenanceFull || s.route.Shared {
		m.setProperty(all, "wayside.edge", s.link.opts.EdgeID)
		m.setProperty(all, "wayside.topic", route.SourceOf(s.name).String())
	}
	if s.route.Provenance == route.ProvenanceFull {
		ref := it.Msg.entry
		entry := ref.position.String()
		if m.batchIndex >= 0 {
			entry += ":" + strconv.Itoa(int(m.batchIndex))
		}
		m.setProperty(all, "wayside.entry", entry)
		m.setProperty(all, "wayside.published", strconv.FormatInt(ref.publishTime, 10))
		m.setProperty(all, "wayside.producer", ref.producer)
		m.setProperty(all, "wayside.sequence", strconv.FormatInt(m.sequence, 10))
	}
	if m.altered.has(AlteredEventTime) {
		all[originalPrefix+"event_time"] = strconv.FormatUint(uint64(m.eventTime), 10)
	}
	if m.altered != 0 {
		m.setProperty(all, alteredProperty, "") // this may add an alteration
		all[alteredProperty] = m.altered.String()
	}
	return all
}

// setProperty sets a property of the uplink. If the producer used that name, its value is kept
// under another.
func (m *message) setProperty(all map[string]string, name, value string) {
	if original, ok := all[name]; ok {
		all[originalPrefix+name] = original
		m.altered.addIf(true, AlteredReservedProperty)
	}
	all[name] = value
}

// outgoing returns the message to send for an item. The sequence ID is the topic-wide index, which
// is the same after any restart.
func (se *sender) outgoing(it *item) remote.Message {
	m := &it.Msg
	out := remote.Message{
		SequenceID: int64(it.First), Key: string(m.key), OrderingKey: string(m.orderingKey),
		Properties: se.properties(it, se.cursor.incarnation), EventTime: time.UnixMilli(se.link.eventTime(it)),
		Schema: m.schema, ReplicationClusters: m.replicateTo,
	}
	out.SetPayload(m.payload, m.null, m.passthroughFormat())
	return out
}

// passthroughFormat returns the format of a payload that is sent as it is, or nil.
func (m *message) passthroughFormat() *pulsarpb.MessageMetadata {
	if m.encrypted() || m.precompressed {
		return m.format
	}
	return nil
}

// Alteration is a way in which the cloud's copy of a message differs from the local one, because
// the official client cannot express the original. See docs/concepts/message-fidelity.md.
type Alteration uint8

// The alterations. NumAlterations is their number.
const (
	AlteredBinaryKey         Alteration = iota // the key is base64 but not flagged as such
	AlteredNullKey                             // a null key arrives as no key
	AlteredEmptyKey                            // an empty key or ordering key arrives as none
	AlteredSchemaVersion                       // the schema version is missing
	AlteredEventTime                           // the event time was clamped to 1970 to 2262
	AlteredDeliverAt                           // the delivery time was clamped to 2262
	AlteredDuplicateProperty                   // only the last value of a repeated property is kept
	AlteredReservedProperty                    // a property was renamed because the uplink sets it
	AlteredReplicatedFrom                      // replicated_from is missing
	NumAlterations
)

// String returns the name that is used in the wayside.altered property, status and metrics.
func (a Alteration) String() string {
	return [NumAlterations]string{
		"binary-key", "null-key", "empty-key", "schema-version", "event-time", "deliver-at",
		"duplicate-property", "reserved-property", "replicated-from",
	}[a]
}

const (
	// alteredProperty lists the alterations of a message, separated by commas.
	alteredProperty = "wayside.altered"
	// originalPrefix starts the name of a property that keeps a value which was replaced.
	originalPrefix = "wayside.original."
)

// alterations is a set of Alteration values.
type alterations uint16

func (set *alterations) addIf(applies bool, a Alteration) {
	if applies {
		*set |= 1 << a
	}
}

func (set alterations) has(a Alteration) bool { return set&(1<<a) != 0 }

// String returns the value of alteredProperty.
func (set alterations) String() string {
	var names []string
	for a := range NumAlterations {
		if set.has(a) {
			names = append(names, a.String())
		}
	}
	return strings.Join(names, ",")
}

// fingerprint returns the value by which a read-back recognizes the message.
func (l *link) fingerprint(it *item) plan.Fingerprint {
	if it.Msg.precompressed {
		return plan.Fingerprint{Sum: it.Msg.sum, EventTime: l.eventTime(it)}
	}
	return plan.NewFingerprint(string(it.Msg.key), it.Msg.payload, l.eventTime(it))
}

// countAltered counts a committed message that reached the cloud with alterations. It logs the
// first message of each kind for a topic.
func (s *stream) countAltered(it *item) {
	if it.Msg.altered == 0 || it.DeadLetter != "" {
		return
	}
	s.counters.Update(func(total *api.TopicCounters) { total.Altered++ })
	for a := range NumAlterations {
		if it.Msg.altered.has(a) && s.counters.alteredBy[a].Add(1) == 1 {
			s.logger().Warn("message could not be forwarded unchanged; it is marked with the property "+alteredProperty,
				"index", it.First, "alteration", a.String())
		}
	}
}

const (
	// largeMessage is the payload size above which a message that was published compressed is
	// forwarded compressed on any route, because the cloud limits the compressed size.
	largeMessage = 256 << 10
	// largeBatchBuffer is the message size above which the producer is closed after the send,
	// because the client never shrinks a producer's batch buffer.
	largeBatchBuffer = 512 << 10
)

// producerConfig is the part of a producer's options that does not affect deduplication.
type producerConfig struct {
	remote.Encoding
	schema remote.Schema // the schema to connect with if the cloud topic requires one, or nil
	small  bool          // its send queue holds smallProducerMessages
}

// suits reports whether the open producer can send an item.
func (se *sender) suits(it *item) bool {
	c := &se.config
	if c.small && !se.fitsSmallQueue() {
		return false
	}
	return c.Encoding == it.Msg.encoding && (c.schema == nil || it.Msg.schema != nil)
}

// fitsSmallQueue reports whether the whole window fits into a small producer. The client would
// otherwise block a send until earlier ones are confirmed, or enlarge its batch buffer permanently.
func (se *sender) fitsSmallQueue() bool {
	w := &se.planner.Window
	return len(w.All()) <= smallProducerMessages && w.Bytes <= smallProducerBytes/2
}

// configure chooses the configuration of the next producer for the first unsent message.
func (se *sender) configure(small bool) producerConfig {
	c := producerConfig{small: small}
	if rest := se.planner.Window.Unsent(); len(rest) > 0 {
		c.Encoding = rest[0].Msg.encoding
		if se.schemaRequired || schemaFile(rest[0].Msg.schema) != "" {
			c.schema = rest[0].Msg.schema
		}
	}
	se.config = c
	c.Compression = cmp.Or(c.Compression, remote.Codec(se.route.Compression))
	return c
}

// storedFormat returns the header fields that describe a payload which is kept as stored:
// compressed, encrypted, or both.
func storedFormat(meta *pulsarpb.MessageMetadata) *pulsarpb.MessageMetadata {
	return &pulsarpb.MessageMetadata{
		Compression: meta.Compression, UncompressedSize: meta.UncompressedSize, NumMessagesInBatch: meta.NumMessagesInBatch,
		EncryptionKeys: meta.EncryptionKeys, EncryptionParam: meta.EncryptionParam, EncryptionAlgo: meta.EncryptionAlgo,
	}
}

// storedItem returns the item for an entry of one message whose payload stays as stored. It is
// dead-lettered if reason is not empty.
func (r *reader) storedItem(ref *entryRef, e *edge.Entry, m *wire.Message, reason string) []item {
	var meta pulsarpb.MessageMetadata
	s, err := m.AsSingle()
	if err == nil {
		err = proto.Unmarshal(m.Metadata, &meta)
	}
	if err != nil {
		return ref.undecodedItem(e, "its metadata is malformed: "+err.Error())
	}
	items := []item{{DeadLetter: reason, Msg: message{entry: ref, format: storedFormat(&meta)}}}
	r.fill(&items[0], e, &s)
	return items
}

// encryptedItem returns the item for an end-to-end encrypted entry.
func (r *reader) encryptedItem(ref *entryRef, e *edge.Entry, m *wire.Message) []item {
	const limitation = "; the official client cannot forward that"
	needsSingle := e.Meta.DeliverAt > 0 || m.HasReplicateTo
	plainBatchOfOne := m.NumMessages == 1 && m.Compression == 0 && !needsSingle
	switch {
	case e.Meta.Chunk.IsChunk():
		return ref.undecodedItem(e, "it is a chunk of an encrypted message"+limitation)
	case m.Batch && !plainBatchOfOne:
		return ref.undecodedItem(e, "it is an encrypted batch"+limitation+", so disable batching in the producer")
	case pulsarpb.CompressionType_name[int32(m.Compression)] == "":
		return ref.undecodedItem(e, fmt.Sprintf("its compression type %d is unknown", m.Compression))
	case r.exceedsMemory(m):
		return r.storedItem(ref, e, m, r.memoryReason(m))
	}
	return r.storedItem(ref, e, m, "")
}

// encrypted reports whether the payload of m is ciphertext.
func (m *message) encrypted() bool { return len(m.format.GetEncryptionKeys()) > 0 }

// precompressAbove is the payload size above which the uplink compresses a message itself. The
// official client compresses into a buffer that grows by appending and copies the result twice,
// which allocates about seven times the size of an incompressible message.
const precompressAbove = 1 << 20

// precompress replaces the payload of a large single that is forwarded compressed by its zstd
// form, so that the decompressed copy can be freed. Sends and dead letters use that form as it is.
// stored is the entry's payload if that is a zstd frame of this message alone, and nil otherwise.
// sizeHint is the expected compressed size in bytes.
func (l *link) precompress(it *item, stored []byte, sizeHint int) {
	m := &it.Msg
	if !m.recompress || it.BatchOfOne || len(m.payload) <= precompressAbove {
		return
	}
	if stored == nil {
		encoder, err := l.pool.ZstdEncoder()
		if err != nil {
			return // the client compresses it
		}
		size := encoder.MaxEncodedSize(min(sizeHint, len(m.payload)))
		memory.MakeRoom(size)
		stored = encoder.EncodeAll(m.payload, make([]byte, 0, size))
	}
	m.sum = plan.NewFingerprint(string(m.key), m.payload, 0).Sum
	m.format = &pulsarpb.MessageMetadata{Compression: pulsarpb.CompressionType_ZSTD.Enum(), UncompressedSize: proto.Uint32(uint32(len(m.payload)))}
	m.payload, m.recompress, m.precompressed = stored, false, true
	it.Msg.encoding = remote.Encoding{Compression: remote.CodecZstd, Precompressed: true}
	it.Msg.detach()
}

// detach copies the key and the properties of a message whose payload was replaced, so that they
// do not keep the stored or the decompressed entry in memory.
func (m *message) detach() {
	m.key, m.orderingKey = bytes.Clone(m.key), bytes.Clone(m.orderingKey)
	for i := range m.properties {
		p := &m.properties[i]
		p.Key, p.Value = bytes.Clone(p.Key), bytes.Clone(p.Value)
	}
}
