package main

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// rawPublisher returns a function that publishes unchecked entries on the topic "commands",
// where a subscription retains them.
func rawPublisher(t *testing.T, cloud *testBroker) func(*pulsarpb.MessageMetadata, []byte) {
	p, err := wiretest.Dial(strings.TrimPrefix(cloud.url, "pulsar://"), cmdtest.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	exchange := func(cmd proto.Message, entry []byte, want pulsarpb.BaseCommand_Type) {
		if err := p.SendEntry(cmd, entry); err != nil {
			t.Fatal(err)
		}
		if _, err := p.Expect(want); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}
	id, sequence := proto.Uint64(1), uint64(0)
	exchange(&pulsarpb.CommandProducer{
		Topic: proto.String("persistent://public/default/commands"), ProducerId: id, RequestId: id, InitialSubscriptionName: proto.String("keeper"),
	}, nil, pulsarpb.BaseCommand_PRODUCER_SUCCESS)
	return func(meta *pulsarpb.MessageMetadata, payload []byte) {
		sequence++
		meta.ProducerName, meta.SequenceId, meta.PublishTime = proto.String("app"), &sequence, proto.Uint64(1_700_000_000_000)
		entry, err := wire.Build(meta, payload)
		if err != nil {
			t.Fatal(err)
		}
		exchange(&pulsarpb.CommandSend{ProducerId: id, SequenceId: &sequence}, entry, pulsarpb.BaseCommand_SEND_RECEIPT)
	}
}

func downlinkFrom(cloud *testBroker) []string {
	return sets("edge.id=pump-7", "uplink.url="+cloud.url, "uplink.downlinks=[{from: commands, start: earliest}]")
}

// An entry that crashes the official client is dead-lettered and reported, and both the target
// topic and the dead-letter topic can be consumed.
func TestMalformedCloudEntryIsDeadLetteredAndReported(t *testing.T) {
	cloud := serve(t, t.TempDir())
	publish := rawPublisher(t, cloud)
	publish(&pulsarpb.MessageMetadata{NumMessagesInBatch: proto.Int32(1)}, []byte("\x7f\xff\xff\xffxxxx"))
	publish(&pulsarpb.MessageMetadata{}, nil)
	publish(&pulsarpb.MessageMetadata{}, []byte("next"))
	b := serve(t, t.TempDir(), downlinkFrom(cloud)...)
	command(t, "", "consume", "commands", "--url", b.url, "--from", "earliest", "-n", "2").want(t, exit.OK, "\nnext\n", "")
	b.wantHealth("downlink_dead_letters")
	command(t, "", "consume", "wayside.dlq", "--url", b.url, "--from", "earliest", "-n", "1", "--json").want(t, exit.OK, "invalid entry", "")
	command(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "1 message dead-lettered (latest: invalid entry", anything)
	b.logged("downlink dead-lettered a cloud entry")
	b.end()
}
