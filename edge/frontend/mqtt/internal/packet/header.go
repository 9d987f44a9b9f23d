package packet

import (
	"encoding/binary"
	"fmt"
	"io"
)

// Version is the protocol level of a CONNECT packet.
type Version byte

// The supported versions.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// String returns "3.1", "3.1.1" or "5.0".
func (v Version) String() string {
	switch v {
	case V31:
		return "3.1"
	case V311:
		return "3.1.1"
	case V5:
		return "5.0"
	}

	return fmt.Sprintf("protocol level %d", byte(v))
}

// Type is the type of a control packet.
type Type byte

// The packet types (section 2.1.2).
const (
	TypeConnect Type = iota + 1
	TypeConnack
	TypePublish
	TypePuback
	TypePubrec
	TypePubrel
	TypePubcomp
	TypeSubscribe
	TypeSuback
	TypeUnsubscribe
	TypeUnsuback
	TypePingreq
	TypePingresp
	TypeDisconnect
	TypeAuth
)

var typeNames = [...]string{
	"CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP", "SUBSCRIBE", "SUBACK",
	"UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
}

// String returns the name that the standard uses, such as "PUBLISH".
func (t Type) String() string {
	if t < TypeConnect || t > TypeAuth {
		return fmt.Sprintf("packet type %d", byte(t))
	}

	return typeNames[t-TypeConnect]
}

// reservedFlags returns the header flags that every packet of type t has, except for PUBLISH.
func (t Type) reservedFlags() byte {
	if t == TypePubrel || t == TypeSubscribe || t == TypeUnsubscribe {
		return 0x02
	}

	return 0
}

// MaxLength is the highest Remaining Length and the highest Subscription Identifier (section 1.5.5).
const MaxLength = 1<<28 - 1

// The header flags of PUBLISH. The two bits between them are the QoS.
const (
	flagRetain = 0x01
	flagDup    = 0x08
)

// Header is the fixed header of a packet.
type Header struct {
	Type   Type
	Flags  byte // the low four bits of the first byte
	Length int  // Remaining Length: the number of bytes after the fixed header
}

// Size returns the size in bytes of the whole packet, which is what Maximum Packet Size limits.
func (h Header) Size() int {
	return 1 + varintSize(h.Length) + h.Length
}

// QoS returns the QoS in the flags of a PUBLISH packet. It is 3 in a malformed packet.
func (h Header) QoS() byte {
	return h.Flags >> 1 & 3
}

// ReadHeader reads a fixed header of at most five bytes. It returns the errors of r unchanged, and an
// [*Error] for packet type 0 or an invalid length. The Parse functions check the flags.
func ReadHeader(r io.ByteReader) (Header, error) {
	first, err := r.ReadByte()
	if err != nil {
		return Header{}, err
	}

	h := Header{Type: Type(first >> 4), Flags: first & 0x0F}
	if h.Type == 0 {
		return Header{}, Errorf(MalformedPacket, "packet type 0 is reserved")
	}

	for i := range maxVarintSize {
		b, err := r.ReadByte()
		if err != nil {
			return Header{}, err
		}

		h.Length |= int(b&0x7F) << (7 * i)
		if b >= 0x80 {
			continue
		}

		if varintSize(h.Length) != i+1 { // [MQTT-1.5.5-1]
			return Header{}, Errorf(MalformedPacket, "%v: remaining length is not in its shortest encoding", h.Type)
		}

		return h, nil
	}

	return Header{}, Errorf(MalformedPacket, "%v: remaining length has more than four bytes", h.Type)
}

// appendHeader appends the fixed header of any packet but PUBLISH.
func appendHeader(dst []byte, t Type, length int) []byte {
	return appendVarint(append(dst, byte(t)<<4|t.reservedFlags()), length)
}

const maxVarintSize = 4

// appendVarint appends a Variable Byte Integer, which is encoded like a varint of encoding/binary.
func appendVarint(dst []byte, n int) []byte {
	return binary.AppendUvarint(dst, uint64(n))
}

func varintSize(n int) int {
	size := 1
	for ; n >= 0x80; n >>= 7 {
		size++
	}

	return size
}

// appendString appends a UTF-8 Encoded String or Binary Data.
func appendString[S string | []byte](dst []byte, s S) []byte {
	return append(binary.BigEndian.AppendUint16(dst, uint16(len(s))), s...)
}
