package gateway

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/proto"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/wire"
	pb "wayside/wire/pulsarpb"
)

// A target is a topic, and an MQTT topic that is stored in it.
type target struct{ name, topic, mqtt string }

// A script is a sequence of requests. The client waits for a response to each before it sends the next.
type script [][]byte

// A protocol encodes the requests of a misbehaving client, which ignores the responses.
type protocol struct {
	name     string
	listener string
	login    func(user, password string) script
	producer func(user string, to target) script // logs in and prepares for message
	message  func(user string, to target, n int, payload []byte) []byte
	consumer func(user string, from target, name string) script // logs in and requests as many messages as possible
}

func protocols() []protocol {
	return []protocol{pulsarProtocol(), mqttProtocol(), kafkaProtocol(), httpProtocol(), websocketProtocol()}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}

	return v
}

func pulsarFrame(command proto.Message) []byte {
	return must(wire.AppendPayloadCommand(nil, wire.Wrap(command), nil))
}

func producerCommand(topic string, id int) *pb.CommandProducer {
	return &pb.CommandProducer{
		Topic:      new("persistent://" + topic),
		ProducerId: new(uint64(id)),
		RequestId:  new(uint64(id)),
	}
}

func subscribeCommand(topic, name string, id int, durable bool) *pb.CommandSubscribe {
	return &pb.CommandSubscribe{
		Topic:           new("persistent://" + topic),
		Subscription:    &name,
		SubType:         pb.CommandSubscribe_Shared.Enum(),
		Durable:         &durable,
		ConsumerId:      new(uint64(id)),
		RequestId:       new(uint64(id)),
		InitialPosition: pb.CommandSubscribe_Earliest.Enum(),
	}
}

func pulsarProtocol() protocol {
	login := func(user, password string) script {
		return script{pulsarFrame(&pb.CommandConnect{
			ClientVersion:   new("test"),
			ProtocolVersion: new(int32(21)),
			AuthMethodName:  new("basic"),
			AuthData:        []byte(user + ":" + password),
		})}
	}

	return protocol{
		name: "Pulsar", listener: "pulsar", login: login,
		producer: func(user string, to target) script {
			return append(login(user, password), pulsarFrame(producerCommand(to.topic, 0)))
		},
		message: func(_ string, to target, n int, payload []byte) []byte {
			meta := &pb.MessageMetadata{
				ProducerName: new("p"),
				SequenceId:   new(uint64(n)),
				PublishTime:  new(uint64(1)),
				PartitionKey: &to.mqtt,
			}
			send := &pb.CommandSend{ProducerId: new(uint64(0)), SequenceId: meta.SequenceId}

			return must(wire.AppendPayloadCommand(nil, wire.Wrap(send), must(wire.Build(meta, payload))))
		},
		consumer: func(user string, from target, name string) script {
			return append(login(user, password), pulsarFrame(subscribeCommand(from.topic, name, 0, false)),
				pulsarFrame(&pb.CommandFlow{ConsumerId: new(uint64(0)), MessagePermits: new(uint32(1 << 30))}))
		},
	}
}

func mqttFrame(p mqtttest.Packet) []byte { return p.Encode(mqtttest.V5) }

func publishPacket(topic string, n int, qos byte, payload string) mqtttest.Packet {
	return mqtttest.Packet{Type: mqtttest.PUBLISH, ID: uint16(n%65535 + 1), Topic: topic, QoS: qos, Payload: payload}
}

func mqttProtocol() protocol {
	login := func(user, password string) script {
		return script{
			mqttFrame(mqtttest.Packet{Type: mqtttest.CONNECT, CleanStart: true, UserName: user, Password: password}),
		}
	}

	return protocol{
		name: "MQTT", listener: "mqtt", login: login,
		producer: func(user string, _ target) script { return login(user, password) },
		message: func(_ string, to target, n int, payload []byte) []byte {
			return mqttFrame(publishPacket(to.mqtt, n, 1, string(payload)))
		},
		consumer: func(user string, from target, _ string) script {
			return append(login(user, password), mqttFrame(subscribePacket(from.mqtt, 1)))
		},
	}
}

func kafkaFrame(req kmsg.Request) []byte {
	return kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)
}

// kafkaBatch returns a record batch with one record.
func kafkaBatch(payload []byte, key string) []byte {
	const lengthEnd, crcEnd = 12, 21
	record := kmsg.Record{Key: []byte(key), Value: payload}
	record.Length = int32(len(record.AppendTo(nil)) - 1) // without the length itself, which is one byte so far
	batch := kmsg.RecordBatch{
		Magic:         2,
		ProducerID:    -1,
		ProducerEpoch: -1,
		FirstSequence: -1,
		NumRecords:    1,
		Records:       record.AppendTo(nil),
	}
	b := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(b[lengthEnd-4:], uint32(len(b)-lengthEnd))
	binary.BigEndian.PutUint32(b[crcEnd-4:], crc32.Checksum(b[crcEnd:], crc32.MakeTable(crc32.Castagnoli)))

	return b
}

func kafkaProtocol() protocol {
	login := func(user, password string) script {
		return script{
			kafkaFrame(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"}),
			kafkaFrame(&kmsg.SASLAuthenticateRequest{
				Version:       1,
				SASLAuthBytes: []byte("\x00" + user + "\x00" + password),
			}),
		}
	}

	return protocol{
		name: "Kafka", listener: "kafka", login: login,
		producer: func(user string, _ target) script { return login(user, password) },
		message: func(_ string, to target, _ int, payload []byte) []byte {
			return kafkaFrame(&kmsg.ProduceRequest{
				Version:       7,
				Acks:          -1,
				TimeoutMillis: 30_000,
				Topics: []kmsg.ProduceRequestTopic{
					{
						Topic:      to.topic,
						Partitions: []kmsg.ProduceRequestTopicPartition{{Records: kafkaBatch(payload, to.mqtt)}},
					},
				},
			})
		},
		consumer: func(user string, from target, _ string) script {
			fetch := kmsg.NewPtrFetchRequest()
			partition := kmsg.NewFetchRequestTopicPartition()
			partition.PartitionMaxBytes = 50 << 20
			fetch.Version = 11
			fetch.MaxBytes = 50 << 20
			fetch.MinBytes = 1
			fetch.MaxWaitMillis = 500
			fetch.Topics = []kmsg.FetchRequestTopic{
				{Topic: from.topic, Partitions: []kmsg.FetchRequestTopicPartition{partition}},
			}

			return append(login(user, password), slices.Repeat(kafkaFrame(fetch), 100))
		},
	}
}

func basicAuth(user, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func httpRequest(method, path, authorization, headers string, body []byte) []byte {
	const format = "%s %s HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: %s\r\n%sContent-Length: %d\r\n\r\n%s"
	return fmt.Appendf(nil, format, method, path, authorization, headers, len(body), body)
}

func upgradeRequest(path, user, password string) script {
	const headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
	return script{httpRequest("GET", "/ws/v2/"+path, basicAuth(user, password), headers, nil)}
}

func httpProtocol() protocol {
	return protocol{
		name: "HTTP", listener: "http",
		login: func(user, password string) script {
			return script{httpRequest("POST", "/publish/noise/local/data", basicAuth(user, password), "", []byte("1"))}
		},
		producer: func(string, target) script { return nil },
		message: func(user string, to target, _ int, payload []byte) []byte {
			return httpRequest("POST", "/publish/"+to.topic+"?key="+to.mqtt, basicAuth(user, password), "", payload)
		},
		consumer: func(user string, from target, _ string) script {
			return upgradeRequest("reader/persistent/"+from.topic+"?messageId=earliest", user, password)
		},
	}
}

func websocketProtocol() protocol {
	return protocol{
		name: "WebSocket", listener: "http",
		login: func(user, password string) script {
			return upgradeRequest("producer/persistent/noise/local/data", user, password)
		},
		producer: func(user string, to target) script {
			return upgradeRequest("producer/persistent/"+to.topic, user, password)
		},
		message: func(_ string, to target, _ int, payload []byte) []byte {
			text := fmt.Appendf(nil, `{"key":%q,"payload":"%s"}`, to.mqtt, base64.StdEncoding.EncodeToString(payload))
			// A final text frame with a 64-bit length and a mask of zeros (RFC 6455, section 5.2).
			header := binary.BigEndian.AppendUint64([]byte{0x81, 0xff}, uint64(len(text)))
			return slices.Concat(header, make([]byte, 4), text)
		},
		consumer: func(user string, from target, name string) script {
			const options = "?subscriptionMode=NonDurable&subscriptionType=Shared&subscriptionInitialPosition=Earliest"
			return upgradeRequest("consumer/persistent/"+from.topic+"/"+name+options, user, password)
		},
	}
}
