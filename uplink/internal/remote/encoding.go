package remote

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"

	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// Codec names a compression type, in lower case.
type Codec string

// The compression types. Routes do not offer zlib and snappy, but an encrypted message may use them.
const (
	CodecNone   Codec = "none"
	codecLZ4    Codec = "lz4"
	CodecZstd   Codec = "zstd"
	codecZlib   Codec = "zlib"
	codecSnappy Codec = "snappy"
)

// Encoding holds the producer settings that a message needs. The official client fixes them when it
// creates a producer, so a message with a different encoding needs a new producer.
type Encoding struct {
	Compression Codec  // "" means that of the route
	encryption  string // names of the encryption keys, "" for a plain message

	Precompressed bool // the payload bypasses the client's compression
}

// EncryptedEncoding returns the encoding that reproduces the header of an encrypted message. It
// includes the key names because the client never removes a key from a producer's batch header.
func EncryptedEncoding(format *pulsarpb.MessageMetadata) Encoding {
	var names strings.Builder
	for _, key := range format.EncryptionKeys {
		fmt.Fprintf(&names, "%q", key.GetKey())
	}
	return Encoding{Compression: Codec(strings.ToLower(format.GetCompression().String())), encryption: names.String()}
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

// passthroughCrypto is a crypto.MessageCrypto that does not encrypt, but substitutes the ciphertext
// of messages that their producer has encrypted, or a precompressed payload. Its Producer sends
// nothing else, and the client calls Encrypt once for each send, in order.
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
		memory.MakeRoom(len(next.payload)) // the client copies it into a frame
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

// bypassAbove is the size in bytes above which a payload takes the payloadBypass.
const bypassAbove = 256 << 10

// payloadBypass is a crypto.MessageCrypto that keeps the client from copying a large, unbatched payload
// twice before it builds the frame. The client gets a random token instead, which Encrypt replaces.
type payloadBypass struct {
	crypto.MessageCrypto // nil: a producer calls only Encrypt

	payloads sync.Map // the key is a bypassToken
	// failed stops the sends that are queued behind a payload that the client has rejected. It learns the
	// size only after Encrypt, when Send has returned.
	failed atomic.Bool
}

type bypassToken [16]byte

// add returns the token to send in place of payload.
func (b *payloadBypass) add(payload []byte) []byte {
	var token bypassToken
	_, _ = rand.Read(token[:]) // never fails
	b.payloads.Store(token, payload)
	return token[:]
}

// Encrypt implements crypto.MessageCrypto. It returns everything but a token unchanged.
func (b *payloadBypass) Encrypt(_ []string, _ crypto.KeyReader, header crypto.MessageMetadataSupplier, sent []byte) ([]byte, error) {
	if b.failed.Load() {
		return nil, errors.New("an earlier send has failed")
	}
	if len(sent) != len(bypassToken{}) {
		return sent, nil
	}
	found, ok := b.payloads.LoadAndDelete(bypassToken(sent))
	if !ok {
		return sent, nil
	}
	payload := found.([]byte)
	memory.MakeRoom(len(payload)) // the client copies it into a frame
	return payload, setUncompressedSize(header, uint32(len(payload)))
}

// setUncompressedSize overwrites the size that the client derived from a placeholder payload. The
// client has no setter for it.
func setUncompressedSize(header crypto.MessageMetadataSupplier, size uint32) error {
	field := privateField[*uint32](header, "messageMetadata", "UncompressedSize")
	if field == nil {
		return errors.New("this version of the Pulsar client does not allow setting uncompressed_size")
	}
	*field = &size
	return nil
}

// Schema is a schema that a message or a producer declares to the cloud.
type Schema = pulsar.Schema

// passthroughSchema names a schema and never encodes: payloads are sent as they were stored.
type passthroughSchema struct{ info *pulsar.SchemaInfo }

// NewSchema returns a schema with the given definition. schemaType is Pulsar's number for its type.
func NewSchema(name string, schemaType int, data []byte, properties map[string]string) Schema {
	return &passthroughSchema{&pulsar.SchemaInfo{Name: name, Schema: string(data), Type: pulsar.SchemaType(schemaType), Properties: properties}}
}

var errPassthrough = errors.New("payloads pass through unchanged")

// Encode is never used: messages have payloads, not values.
func (s *passthroughSchema) Encode(any) ([]byte, error) { return nil, errPassthrough }

// Decode is never used.
func (s *passthroughSchema) Decode([]byte, any) error { return errPassthrough }

// Validate accepts everything.
func (s *passthroughSchema) Validate([]byte) error { return nil }

// GetSchemaInfo implements pulsar.Schema.
func (s *passthroughSchema) GetSchemaInfo() *pulsar.SchemaInfo { return s.info }

// compressionMeter observes the size of compressed payloads, which the client shows only to its encryption hook.
type compressionMeter struct {
	crypto.MessageCrypto // nil: a producer calls only Encrypt

	percent atomic.Int32 // the last payload's compressed size in percent, rounded up; 0 before the first
}

// Encrypt implements crypto.MessageCrypto. It returns the payload unchanged.
func (m *compressionMeter) Encrypt(_ []string, _ crypto.KeyReader, header crypto.MessageMetadataSupplier, sent []byte) ([]byte, error) {
	if size := privateField[*uint32](header, "messageMetadata", "UncompressedSize"); size != nil && *size != nil && **size > 0 {
		m.percent.Store(int32(min(100*int64(len(sent))/int64(**size)+1, 100)))
	}
	return sent, nil
}
