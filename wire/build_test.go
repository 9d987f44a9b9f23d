package wire_test

import (
	"bytes"
	"strings"
	"testing"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func TestAppendToMatchesTheProtobufEncoder(t *testing.T) {
	long := strings.Repeat("v", 200) // its length takes two bytes
	for name, c := range map[string]struct {
		message wire.SingleMessage
		want    *pulsarpb.SingleMessageMetadata
	}{
		"empty": {wire.SingleMessage{}, &pulsarpb.SingleMessageMetadata{}},
		"empty keys": {
			wire.SingleMessage{HasKey: true, HasOrderingKey: true},
			&pulsarpb.SingleMessageMetadata{PartitionKey: new(""), OrderingKey: []byte{}},
		},
		"nulls": {
			wire.SingleMessage{NullKey: true, NullValue: true},
			&pulsarpb.SingleMessageMetadata{NullPartitionKey: new(true), NullValue: new(true)},
		},
		"all values": {
			wire.SingleMessage{
				Payload: []byte(long), SequenceID: 1 << 40, EventTime: 1 << 41,
				Key: []byte("a2V5"), HasKey: true, KeyB64: true, OrderingKey: []byte{0xff}, HasOrderingKey: true,
				Properties: []wire.Property{{Key: []byte("p"), Value: []byte(long)}, {Key: []byte("p")}},
			},
			&pulsarpb.SingleMessageMetadata{
				EventTime:              new(uint64(1 << 41)),
				PartitionKey:           new("a2V5"),
				PartitionKeyB64Encoded: new(true),
				OrderingKey:            []byte{0xff},
				Properties: []*pulsarpb.KeyValue{
					{Key: new("p"), Value: &long},
					{Key: new("p"), Value: new("")},
				},
			},
		},
	} {
		c.want.SequenceId = new(uint64(c.message.SequenceID))
		c.want.PayloadSize = new(int32(len(c.message.Payload)))
		want, err := wire.AppendSingle([]byte("before"), c.want, c.message.Payload)
		if got := c.message.AppendTo([]byte("before")); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %x, want %x, error %v", name, got, want, err)
		}
	}
}
