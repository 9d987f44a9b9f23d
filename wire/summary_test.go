package wire

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
)

func TestSummaryOmitsSecrets(t *testing.T) {
	const credential, content = "hunter2", "private"
	pairs := []*pulsarpb.KeyValue{{Key: new("k"), Value: new(content)}}
	auth := &pulsarpb.AuthData{AuthData: []byte(credential)}
	send := &pulsarpb.CommandSend{ProducerId: new(uint64(1)), SequenceId: new(uint64(0))}
	entry := func(m *pulsarpb.MessageMetadata, payload []byte) []byte {
		m.ProducerName = new("p")
		m.SequenceId = new(uint64(0))
		m.PublishTime = new(uint64(1))
		b, err := Build(m, payload)
		if err != nil {
			t.Fatal(err)
		}

		return b
	}
	batch, _ := AppendSingle(nil, &pulsarpb.SingleMessageMetadata{
		Properties:   pairs,
		PartitionKey: new(content),
		OrderingKey:  []byte(content),
		PayloadSize:  new(int32(len(content))),
	}, []byte(content))
	unknown := &pulsarpb.CommandPing{}
	unknown.ProtoReflect().SetUnknown([]byte("\x0a\x07" + credential))
	broken := &pulsarpb.CommandPing{}
	broken.ProtoReflect().SetUnknown([]byte("\x0a\x70" + credential))

	for _, c := range []struct {
		command    proto.Message
		entry      []byte
		hasContent bool
	}{
		{&pulsarpb.CommandConnect{AuthData: []byte(credential), OriginalAuthData: new(credential)}, nil, false},
		{&pulsarpb.CommandAuthResponse{Response: auth}, nil, false},
		{&pulsarpb.CommandAuthChallenge{Challenge: auth}, nil, false},
		{&pulsarpb.CommandPartitionedTopicMetadata{OriginalAuthData: new(credential)}, nil, false},
		{&pulsarpb.CommandLookupTopic{OriginalAuthData: new(credential), Properties: pairs}, nil, true},
		{&pulsarpb.CommandSubscribe{Metadata: pairs, SubscriptionProperties: pairs}, nil, true},
		{unknown, nil, false},
		{broken, nil, false},
		{send, []byte(credential), false},
		{send, entry(&pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(1))}, []byte(credential)), false},
		{send, entry(&pulsarpb.MessageMetadata{NumMessagesInBatch: new(int32(1))}, batch), true},
		{
			send,
			entry(&pulsarpb.MessageMetadata{
				Properties:   pairs,
				PartitionKey: new(content),
				OrderingKey:  []byte(content),
			}, []byte(content)),
			true,
		},
		{
			send,
			entry(&pulsarpb.MessageMetadata{
				EncryptionParam: []byte(content),
				EncryptionKeys: []*pulsarpb.EncryptionKeys{
					{Key: new(content), Value: []byte(content), Metadata: pairs},
				},
			}, nil),
			true,
		},
	} {
		cmd, err := proto.MarshalOptions{AllowPartial: true}.Marshal(Wrap(c.command))
		if err != nil {
			t.Fatal(err)
		}

		for _, payload := range []bool{false, true} {
			got := fmt.Sprintf("%+v", Summarize(cmd, c.entry, payload))
			if strings.Contains(got, credential) || strings.Contains(got, fmt.Sprintf("%x", credential)) ||
				strings.Contains(got, content) != (payload && c.hasContent) {
				t.Errorf("payload %t: %s", payload, got)
			}
		}
	}
}

func FuzzSummarize(f *testing.F) {
	meta := &pulsarpb.MessageMetadata{
		ProducerName: new("p"),
		SequenceId:   proto.Uint64(0),
		PublishTime:  proto.Uint64(1),
		PartitionKey: new("k"),
	}

	entry, _ := Build(meta, []byte("x"))
	f.Add(AppendMessage(nil, &MessageCommand{AckSet: []int64{1}}, 0)[prefixLength:], entry)
	f.Fuzz(func(t *testing.T, cmd, entry []byte) {
		if s := Summarize(cmd, entry, true); len(s.IDs) > maxSummaryRanges || s.Command == "" {
			t.Errorf("invalid summary %+v", s)
		}
	})
}
