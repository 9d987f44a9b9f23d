package wire

import (
	"encoding/binary"
	"fmt"
)

// SplitBrokerEntry splits the payload of a MESSAGE into the serialized BrokerEntryMetadata
// (PIP-70), or nil if there is none, and the entry. Brokers prepend it on delivery for clients that
// request it (protocol version 18). The entry's checksum does not cover it.
func SplitBrokerEntry(b []byte) (meta, entry []byte, err error) {
	if len(b) < magicLength || binary.BigEndian.Uint16(b) != magicEntry {
		return nil, b, nil
	}
	b = b[magicLength:]
	if len(b) < sizeField {
		return nil, nil, fmt.Errorf("wire: truncated broker entry metadata: %w", ErrMetadata)
	}
	size := binary.BigEndian.Uint32(b)
	b = b[sizeField:]
	if uint64(size) > uint64(len(b)) {
		return nil, nil, fmt.Errorf("wire: broker entry metadata of %d bytes, %d left: %w", size, len(b), ErrMetadata)
	}
	return b[:size:size], b[size:], nil
}
