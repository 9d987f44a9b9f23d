package wire_test

import (
	"bytes"
	"fmt"
	"log"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// This example encodes a SEND as a client does, and reads it back as the broker does.
func Example() {
	meta := &pulsarpb.MessageMetadata{
		ProducerName: new("sensor"),
		SequenceId:   proto.Uint64(0),
		PublishTime:  proto.Uint64(1_700_000_000_000),
		PartitionKey: new("pump-7"),
	}

	entry, err := wire.Build(meta, []byte("21.5"))
	if err != nil {
		log.Fatal(err)
	}

	command := wire.Wrap(&pulsarpb.CommandSend{ProducerId: proto.Uint64(1), SequenceId: proto.Uint64(0)})
	frame, err := wire.AppendPayloadCommand(nil, command, entry)
	if err != nil {
		log.Fatal(err)
	}

	r := wire.NewReader(bytes.NewReader(frame), wire.MaxFrame(wire.DefaultMaxMessageSize))
	header, err := r.Next()
	if err != nil {
		log.Fatal(err)
	}

	body := make([]byte, header.Body()) // Next has checked the size
	if err := r.ReadBody(body); err != nil {
		log.Fatal(err)
	}

	var send wire.Send
	if err := wire.ParseSend(body[:header.Command], &send); err != nil {
		log.Fatal(err)
	}

	m, err := wire.ParseMessage(body[header.Command:])
	if err != nil {
		log.Fatal(err)
	}

	fmt.Printf("%s from producer %d: %s = %s\n", header.Type, send.ProducerID, m.PartitionKey, m.Payload)
	// Output: SEND from producer 1: pump-7 = 21.5
}

func ExampleUnpack() {
	var payload []byte
	for _, reading := range []string{"21.5", "21.7"} {
		var err error
		if payload, err = wire.AppendSingle(payload, &pulsarpb.SingleMessageMetadata{}, []byte(reading)); err != nil {
			log.Fatal(err)
		}
	}

	entry, err := wire.Build(&pulsarpb.MessageMetadata{
		ProducerName:       proto.String("sensor"),
		SequenceId:         proto.Uint64(10),
		PublishTime:        proto.Uint64(1_700_000_000_000),
		NumMessagesInBatch: proto.Int32(2),
	}, payload)
	if err != nil {
		log.Fatal(err)
	}

	err = wire.Unpack(entry, 1<<20, func(m wire.SingleMessage) error {
		fmt.Printf("%d: %s\n", m.SequenceID, m.Payload)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}

	// Output:
	// 10: 21.5
	// 11: 21.7
}

func ExampleDump() {
	frame := wire.AppendSendReceipt(nil, 1, 42, 0, 7, 3)
	fmt.Println(wire.Dump(frame))
	// Output: SEND_RECEIPT {producer_id:1 sequence_id:42 message_id {ledgerId:7 entryId:3} highest_sequence_id:0}
}
