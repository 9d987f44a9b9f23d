package mqtt

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/clock"
	"wayside/edge/frontend/mqtt/internal/packet"
	"wayside/edge/memory"
	"wayside/edge/varint"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// message is an application message. All its deliveries share it.
type message struct {
	packet.Message
	sender   string          // client ID of the publisher, or "" if it is not an MQTT client
	owner    *memory.Owner   // owns the retained message that it may become; nil if that is not known
	received clock.Timestamp // when its expiry interval began

	// unstored is set for a QoS 0 message that must stay off the disk. It follows the queued messages whose
	// sequence numbers are below after.
	unstored bool
	after    int64

	record []byte       // cached result of encode
	refs   int          // deliveries that are charged to the buffer budget
	lease  memory.Lease // held while refs > 0
	large  bool         // counted in bufferBudget.large
}

// messageBytes and userPropertyBytes are the memory of a message and a user property without
// their strings.
const (
	messageBytes      = 256
	userPropertyBytes = 32
)

// size estimates the message's memory in bytes.
func (m *message) size() int64 {
	n := messageBytes + len(m.Topic) + len(m.Payload) + len(m.ContentType) + len(m.ResponseTopic) + len(m.Correlation)
	for _, p := range m.User {
		n += userPropertyBytes + len(p.Key) + len(p.Value)
	}
	return int64(n)
}

// setReceived lets the expiry interval of a result of fromPulsar run from the arrival of its entry, less
// the time that the message had spent on its way there.
func (m *message) setReceived(meta *edge.EntryMetadata) {
	waited := (meta.ReceiveTime - cmp.Or(max(m.received.Wall, 0), meta.ExpiryStart(meta.ReceiveTime))) / 1000
	m.received = clock.Timestamp{Wall: meta.ReceiveTime, Up: meta.ReceiveMono, Boot: meta.Boot}
	if waited <= 0 {
		return
	}
	m.Expiry = uint32(max(int64(m.Expiry)-waited, 0))
	if m.Expiry == 0 { // it has expired, so it must be a second old
		m.received.Wall, m.received.Up = m.received.Wall-1000, m.received.Up-1000
	}
}

// remaining returns the seconds that are left of the message's expiry interval, and whether it has
// expired. A message that is younger than a second has not.
func (m *message) remaining(monitor *clock.Monitor) (seconds uint32, expired bool) {
	if !m.HasExpiry {
		return 0, false
	}
	now := monitor.Snapshot()
	waited := max(now.Age(&edge.EntryMetadata{ReceiveTime: m.received.Wall, ReceiveMono: m.received.Up, Boot: m.received.Boot}), 0) / 1000
	return uint32(max(int64(m.Expiry)-waited, 0)), waited >= max(int64(m.Expiry), 1)
}

// Flags of a record, above the two bits of its QoS.
const (
	recordRetain = 4 << iota
	recordUTF8
	recordExpiry
	recordCorrelation
	recordNotUTF8
	recordEmptyContentType
)

// encode returns the record in which queues and tables store the message:
//
//	flags(1) topic contentType responseTopic [correlation] [expiry wall up boot] count {key value}... payload
//
// Numbers are uvarints, and strings have a uvarint length. The result must not be modified.
func (m *message) encode() []byte {
	if m.record != nil {
		return m.record
	}
	flags := m.QoS | flagIf(m.Retain, recordRetain) | flagIf(m.UTF8, recordUTF8) |
		flagIf(m.HasExpiry, recordExpiry) | flagIf(m.Correlation != nil, recordCorrelation) |
		flagIf(m.NotUTF8, recordNotUTF8) | flagIf(m.EmptyContentType, recordEmptyContentType)
	b := append(make([]byte, 0, 128), flags)
	for _, s := range []string{m.Topic, m.ContentType, m.ResponseTopic} {
		b = varint.AppendBytes(b, s)
	}
	if m.Correlation != nil {
		b = varint.AppendBytes(b, m.Correlation)
	}
	if m.HasExpiry {
		for _, n := range []uint64{uint64(m.Expiry), uint64(m.received.Wall), uint64(m.received.Up), m.received.Boot} {
			b = binary.AppendUvarint(b, n)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(m.User)))
	for _, p := range m.User {
		b = varint.AppendBytes(varint.AppendBytes(b, p.Key), p.Value)
	}
	memory.MakeRoom(len(m.Payload))
	m.record = append(append(make([]byte, 0, len(b)+len(m.Payload)), b...), m.Payload...)
	m.Payload = m.record[len(b):] // only one copy stays in memory
	return m.record
}

// decodeMessage is the inverse of encode. The message refers to record.
func decodeMessage(record []byte) (*message, error) {
	if len(record) == 0 {
		return nil, fmt.Errorf("empty message record: %w", edge.ErrCorrupt)
	}
	flags, d := record[0], varint.Decoder{Rest: record[1:]}
	m := &message{record: record}
	m.QoS, m.Retain, m.UTF8, m.HasExpiry = flags&3, flags&recordRetain != 0, flags&recordUTF8 != 0, flags&recordExpiry != 0
	m.NotUTF8, m.EmptyContentType = flags&recordNotUTF8 != 0, flags&recordEmptyContentType != 0
	m.Topic, m.ContentType, m.ResponseTopic = d.Text(), d.Text(), d.Text()
	if flags&recordCorrelation != 0 {
		m.Correlation = append([]byte{}, d.Bytes()...)
	}
	if m.HasExpiry {
		m.Expiry = uint32(d.Uint())
		m.received = clock.Timestamp{Wall: int64(d.Uint()), Up: int64(d.Uint()), Boot: d.Uint()}
	}
	for n := d.Uint(); n > 0 && !d.Failed(); n-- {
		m.User = append(m.User, packet.UserProperty{Key: d.Text(), Value: d.Text()})
	}
	m.Payload = d.Rest
	if d.Failed() {
		return nil, fmt.Errorf("truncated message record: %w", edge.ErrCorrupt)
	}
	return m, nil
}

func flagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}

// delivery is a message on its way to one subscriber.
type delivery struct {
	msg *message
	deliveryOptions
}

type deliveryOptions struct {
	subscriptionID uint32 // 0 for none
	qos            byte
	retain         bool
}

// append encodes the options as two uvarints: the flags, and the Subscription Identifier.
func (o deliveryOptions) append(b []byte) []byte {
	return binary.AppendUvarint(append(b, o.qos|flagIf(o.retain, recordRetain)), uint64(o.subscriptionID))
}

func decodeDeliveryOptions(d *varint.Decoder) deliveryOptions {
	flags := d.Uint()
	return deliveryOptions{subscriptionID: uint32(d.Uint()), qos: byte(flags & 3), retain: flags&recordRetain != 0}
}

// popFront removes and returns the first element of a FIFO, and frees the array with the last one.
func popFront[T any](fifo *[]T) T {
	var zero T
	first := (*fifo)[0]
	(*fifo)[0] = zero
	*fifo = (*fifo)[1:]
	if len(*fifo) == 0 {
		*fifo = nil
	}
	return first
}

// The Pulsar properties that carry the fields of an MQTT message.
const (
	propertyPrefix        = "mqtt."
	propertyQoS           = "mqtt.qos"
	propertyRetain        = edge.RetainProperty
	propertyClient        = "mqtt.client"
	propertyExpiry        = edge.ExpiryProperty
	propertyContentType   = "mqtt.content_type"
	propertyResponseTopic = "mqtt.response_topic"
	propertyCorrelation   = "mqtt.correlation"
	propertyUTF8          = "mqtt.utf8"
	// userPrefix escapes the user properties whose names would collide with the broker's.
	userPrefix = "mqtt.user."
)

// buildEntry encodes m as a Pulsar entry. buffer is nil or ends with the payload. If it has room for the
// metadata before that, the entry is built there.
func buildEntry(m *message, sequence int64, buffer []byte) ([]byte, error) {
	properties := make([]*pulsarpb.KeyValue, 0, 3+len(m.User))
	add := func(present bool, key, value string) {
		if present {
			properties = append(properties, &pulsarpb.KeyValue{Key: new(key), Value: new(value)})
		}
	}
	add(true, propertyQoS, strconv.Itoa(int(m.QoS)))
	add(true, propertyClient, m.sender)
	add(m.Retain, propertyRetain, "1")
	add(m.HasExpiry, propertyExpiry, strconv.FormatUint(uint64(m.Expiry), 10))
	add(m.ContentType != "" || m.EmptyContentType, propertyContentType, m.ContentType)
	add(m.ResponseTopic != "", propertyResponseTopic, m.ResponseTopic)
	add(m.Correlation != nil, propertyCorrelation, base64.StdEncoding.EncodeToString(m.Correlation))
	add(m.UTF8, propertyUTF8, "1")
	add(m.NotUTF8, propertyUTF8, "0")
	for _, p := range m.User {
		if strings.HasPrefix(p.Key, propertyPrefix) || strings.HasPrefix(p.Key, "wayside") {
			p.Key = userPrefix + p.Key
		}
		add(true, p.Key, p.Value)
	}
	meta := &pulsarpb.MessageMetadata{
		ProducerName: new(Subscription),
		SequenceId:   new(uint64(sequence)),
		PublishTime:  new(uint64(max(m.received.Wall, 0))),
		PartitionKey: &m.Topic,
		Properties:   properties,
	}
	if buffer != nil {
		head, err := wire.Build(meta, nil)
		if at := len(buffer) - len(m.Payload) - len(head); err == nil && at >= 0 && at <= 2*entryHeadroom {
			copy(buffer[at:], head)
			wire.UpdateChecksum(buffer[at:])
			return buffer[at:], nil
		}
	}
	return wire.Build(meta, m.Payload)
}

// fromPulsar converts a message of a log. defaultTopic is the topic name for one without a key, or
// "". The result refers to the payload of single. The caller must call setReceived.
func fromPulsar(single *wire.SingleMessage, defaultTopic string) (*message, error) {
	m := &message{Message: packet.Message{Topic: string(single.Key), Payload: single.Payload, QoS: 1}}
	if single.KeyB64 {
		key, err := base64.StdEncoding.DecodeString(m.Topic)
		if err != nil {
			return nil, fmt.Errorf("invalid binary key: %w", err)
		}
		m.Topic = string(key)
	}
	m.Topic = cmp.Or(m.Topic, defaultTopic)
	if m.Topic == "" {
		return nil, errors.New("the message has no key; set the key to the MQTT topic name")
	}
	for _, p := range single.Properties {
		if err := m.setProperty(p); err != nil {
			return nil, fmt.Errorf("property %.64q: %w", p.Key, err)
		}
	}
	return m, m.Validate()
}

// setProperty sets the field that a Pulsar property carries.
func (m *message) setProperty(p wire.Property) (err error) {
	value := string(p.Value)
	switch string(p.Key) {
	case propertyQoS:
		if len(value) != 1 || value[0] < '0' || value[0] > '2' {
			return fmt.Errorf("got %.16q, want 0, 1 or 2", value)
		}
		m.QoS = value[0] - '0'
	case propertyClient:
		m.sender = value
	case propertyRetain:
		m.Retain, err = strconv.ParseBool(value)
	case propertyUTF8:
		m.UTF8, err = strconv.ParseBool(value)
		m.NotUTF8 = !m.UTF8
	case propertyExpiry:
		var seconds uint64
		seconds, err = strconv.ParseUint(value, 10, 32)
		m.Expiry, m.HasExpiry = uint32(seconds), true
	case edge.ExpiryStartProperty:
		m.received.Wall, err = strconv.ParseInt(value, 10, 64)
	case propertyContentType:
		m.ContentType, m.EmptyContentType = value, value == ""
	case propertyResponseTopic:
		m.ResponseTopic = value
	case propertyCorrelation:
		m.Correlation, err = base64.StdEncoding.AppendDecode([]byte{}, p.Value)
	default:
		m.User = append(m.User, packet.UserProperty{Key: strings.TrimPrefix(string(p.Key), userPrefix), Value: value})
	}
	if errors.Is(err, strconv.ErrSyntax) || errors.Is(err, strconv.ErrRange) {
		return fmt.Errorf("invalid value %.16q", value)
	}
	return err
}

// origin is the annotation of an entry in a log. Only the server can set it.
type origin struct {
	kind     originKind
	id       uint64 // the session's ID for originQoS2, the will's for originWill
	packetID uint16 // set for originQoS2
}

type originKind byte

const (
	originPulsar originKind = iota // not published through MQTT
	originClient                   // a PUBLISH that needs no state
	originLive                     // a QoS 0 PUBLISH, which is routed from memory
	originQoS2                     // a QoS 2 PUBLISH of a persistent session
	originWill
)

func (o origin) encode() []byte {
	if o.id == 0 {
		return []byte{byte(o.kind)}
	}
	return binary.AppendUvarint(binary.AppendUvarint([]byte{byte(o.kind)}, o.id), uint64(o.packetID))
}

func decodeOrigin(annotation []byte) origin {
	d := varint.Decoder{Rest: annotation}
	return origin{kind: originKind(d.Uint()), id: d.Uint(), packetID: uint16(d.Uint())}
}

// How many bytes one subscriber may have in memory depends on how much of the budget is used, so
// that slow subscribers leave room for the others.
const (
	minShare      = 2 << 10  // always applies; it is part of connectionBytes
	normalShare   = 32 << 10 // applies while less than three quarters are used
	burstShare    = 1 << 20  // applies while less than half is used
	deliveryBytes = 64       // memory of a delivery without its message
)

// bufferBudget accounts for the messages that wait in memory to be written to subscribers. They may
// use half of [memory.PoolRead]; the routers and Pulsar consumers need the rest. Server.mu guards it.
type bufferBudget struct {
	limiter *memory.Limiter
	used    int64
	large   int64 // the part of used that messages of more than half the limit take
}

func (b *bufferBudget) limit() int64 { return b.limiter.Capacity(memory.PoolRead) / 2 }

// load returns the use that smaller messages see. Large ones count for at most half of the limit, so
// that a subscriber who reads one slowly does not delay the others.
func (b *bufferBudget) load() int64 { return b.used - max(b.large-b.limit()/2, 0) }

// chunk returns how many bytes to read or write at once for one subscriber.
func (b *bufferBudget) chunk() int {
	if b.load() < b.limit()/4*3 {
		return normalShare
	}
	return minShare
}

// deliveryCost returns the memory that each delivery of m needs. Deliveries share the payload, but each
// writer encodes the topic name and the properties anew.
func deliveryCost(m *message) int64 {
	return deliveryBytes + m.size() - messageBytes - int64(len(m.Payload))
}

// fits reports whether a subscriber that has buffered bytes in memory may add m.
func (b *bufferBudget) fits(buffered int64, m *message) bool {
	size := m.size()
	if buffered+size <= minShare {
		return true
	}
	cost, limit := deliveryCost(m), b.limit()
	if m.refs == 0 {
		cost += size
	}
	used := b.load()
	if cost > limit/2 {
		used = b.used
	}
	switch {
	case buffered == 0: // a message of any size must get through eventually
		return cost <= minShare && m.refs > 0 || used+cost <= limit || used <= limit/4
	case buffered+size <= normalShare:
		return used+cost <= limit/4*3
	}
	return buffered+size <= burstShare && used+cost <= limit/2
}

// retain charges a delivery of m, and returns the size of m.
func (b *bufferBudget) retain(m *message) int64 {
	size := m.size()
	m.refs++
	if m.refs == 1 {
		m.lease = b.limiter.ForceAcquire(memory.PoolRead, size)
		b.used += size
		m.large = size > b.limit()/2
		if m.large {
			b.large += size
		}
	}
	b.used += deliveryCost(m)
	return size
}

// release undoes retain.
func (b *bufferBudget) release(m *message) {
	b.used -= deliveryCost(m)
	m.refs--
	if m.refs == 0 {
		b.used -= m.lease.Bytes()
		if m.large {
			b.large -= m.lease.Bytes()
		}
		m.lease.Release()
	}
}
