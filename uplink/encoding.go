package uplink

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// encoding holds the producer settings that a message needs. The official client fixes them
// when it creates a producer, so a message with other needs starts a new session.
type encoding struct {
	compression Compression // "" means that of the route
	encryption  string      // names of the encryption keys, "" for a plain message

	precompressed bool // the payload bypasses the client's compression
}

// Codecs that routes do not offer, but that an encrypted message may have been compressed with.
const (
	compressionZlib   Compression = "zlib"
	compressionSnappy Compression = "snappy"
)

const (
	// largeMessage is the payload size above which a message that was published compressed is
	// forwarded compressed on any route, because the cloud limits the compressed size.
	largeMessage = 256 << 10
	// largeBatchBuffer is the size of a message above which its session is ended afterwards.
	// The client never shrinks a producer's batch buffer.
	largeBatchBuffer = 512 << 10
)

// producerConfig is the part of a producer's options that does not affect deduplication.
type producerConfig struct {
	encoding
	schema pulsar.Schema // to connect with, for a cloud topic that requires one; usually nil
}

// suits reports whether a producer with this configuration can send it.
func (c *producerConfig) suits(it *item) bool {
	return c.encoding == it.encoding && (c.schema == nil || it.msg.schema != nil)
}

// configure chooses the configuration of the next producer for the first unsent message.
func (f *forwarder) configure() producerConfig {
	var c producerConfig
	if rest := f.line.window.unsent(); len(rest) > 0 {
		c.encoding = rest[0].encoding
		if f.schemas.required {
			c.schema = rest[0].msg.schema
		}
	}
	f.line.config = c
	c.compression = cmp.Or(c.compression, f.route.Compression)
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
func (f *forwarder) storedItem(h *held, e *edge.Entry, m *wire.Message, reason string) []item {
	var meta pulsarpb.MessageMetadata
	s, err := m.AsSingle()
	if err == nil {
		err = proto.Unmarshal(m.Metadata, &meta)
	}
	if err != nil {
		return h.whole(e, "its metadata is malformed: "+err.Error())
	}
	items := []item{{held: h, park: reason, msg: message{format: storedFormat(&meta)}}}
	f.fill(&items[0], e, &s)
	return items
}

// encryptedItem returns the item for an end-to-end encrypted entry.
func (f *forwarder) encryptedItem(h *held, e *edge.Entry, m *wire.Message) []item {
	const limitation = "; the official client cannot forward that"
	switch {
	case e.Meta.Chunk.IsChunk():
		return h.whole(e, "it is a chunk of an encrypted message"+limitation)
	case m.Batch && (m.NumMessages != 1 || m.Compression != 0 || e.Meta.DeliverAt > 0 || m.HasReplicateTo):
		return h.whole(e, "it is an encrypted batch"+limitation+", so disable batching in the producer")
	case pulsarpb.CompressionType_name[int32(m.Compression)] == "":
		return h.whole(e, fmt.Sprintf("its compression type %d is unknown", m.Compression))
	case f.exceedsMemory(m):
		return f.storedItem(h, e, m, f.memoryReason(m))
	}
	return f.storedItem(h, e, m, "")
}

// encrypted reports whether the payload of m is ciphertext.
func (m *message) encrypted() bool { return len(m.format.GetEncryptionKeys()) > 0 }

// encryptedEncoding returns the encoding that reproduces the header of an encrypted message. It
// includes the key names because the client never removes a key from a producer's batch header.
func encryptedEncoding(format *pulsarpb.MessageMetadata) encoding {
	var names strings.Builder
	for _, key := range format.EncryptionKeys {
		fmt.Fprintf(&names, "%q", key.GetKey())
	}
	return encoding{compression: Compression(strings.ToLower(format.GetCompression().String())), encryption: names.String()}
}

// ciphertext is an encrypted or precompressed payload with the header fields that its readers need.
type ciphertext struct {
	format  *pulsarpb.MessageMetadata
	payload []byte
}

// placeholder returns the payload to give to the client in place of c. The client derives
// uncompressed_size from its length, and passthroughCrypto discards it.
func (c *ciphertext) placeholder() []byte {
	if len(c.format.EncryptionKeys) == 0 {
		return []byte{0} // passthroughCrypto corrects the size
	}
	size := c.format.GetUncompressedSize()
	if c.format.GetCompression() != pulsarpb.CompressionType_NONE {
		return make([]byte, size)
	}
	return c.payload[:min(uint64(size), uint64(len(c.payload)))]
}

// passthroughCrypto is a crypto.MessageCrypto that does not encrypt, but substitutes the
// ciphertext of messages that their producer has encrypted, or a precompressed payload. Its
// session sends nothing else, and the client calls Encrypt once for each send, in order.
type passthroughCrypto struct {
	crypto.MessageCrypto // nil: a producer calls only Encrypt

	mu    sync.Mutex
	queue []*ciphertext
}

func (c *passthroughCrypto) push(next *ciphertext) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, next)
}

// Encrypt implements crypto.MessageCrypto.
func (c *passthroughCrypto) Encrypt(_ []string, _ crypto.KeyReader, header crypto.MessageMetadataSupplier, _ []byte) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) == 0 {
		return nil, errors.New("no ciphertext is queued for this send")
	}
	next := c.queue[0]
	c.queue[0], c.queue = nil, c.queue[1:]
	if len(next.format.EncryptionKeys) == 0 {
		return next.payload, setUncompressedSize(header, next.format.GetUncompressedSize())
	}
	for _, key := range next.format.EncryptionKeys {
		metadata := map[string]string{}
		for _, p := range key.Metadata {
			metadata[p.GetKey()] = p.GetValue()
		}
		header.UpsertEncryptionKey(*crypto.NewEncryptionKeyInfo(key.GetKey(), key.Value, metadata))
	}
	header.SetEncryptionParam(next.format.EncryptionParam)
	return next.payload, nil
}
