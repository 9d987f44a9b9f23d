package gateway

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// The bystanders' addresses. The official Pulsar client cannot choose its source address, and uses 127.0.0.1.
const (
	mqttHost      = "127.0.2.1"
	kafkaHost     = "127.0.2.2"
	httpHost      = "127.0.2.3"
	websocketHost = "127.0.2.4"
	guestHost     = "127.0.2.5"
	dashboardHost = "127.0.2.6"
)

const (
	kafkaGroup = "billing"
	retryDelay = 200 * time.Millisecond // replaces the clients' backoff, which would count as a stall
)

func newStreams(s *site) []*stream {
	const often, rarely = 100 * time.Millisecond, time.Second

	return slices.Concat(mqttStreams(s), qos1Streams(s), []*stream{
		{
			name:     "pulsar",
			interval: often,
			publish:  s.pulsarPublisher("pulsar", same("site/local/pulsar")),
			local:    s.pulsarSubscriber("site/local/pulsar"),
		},
		{
			name:     "pulsar-routed",
			interval: often,
			publish:  s.pulsarPublisher("pulsar", same("site/up/pulsar")),
			target:   "pulsar",
			bulky:    true,
		},
		{
			name:     "pulsar-absent",
			interval: often,
			publish:  s.pulsarPublisher("pulsar", same("site/local/history")),
			local:    s.pulsarSubscriber("site/local/history"),
			absent:   true,
			bulky:    true,
		},
		{
			name:     "mqtt",
			interval: often,
			publish:  s.mqttPublisher("mqtt", "site/valve", 2),
			local:    s.mqttSubscriber("mqtt", "valve", "site/valve"),
		},
		{
			name:     "mqtt-routed",
			interval: often,
			publish:  s.mqttPublisher("mqtt", "tele/pump", 1),
			target:   "mqtt",
			bulky:    true,
		},
		{
			name:     "mqtt-absent",
			interval: rarely,
			publish:  s.mqttPublisher("mqtt", "site/meter", 2),
			local:    s.mqttSubscriber("mqtt", "meter", "site/meter"),
			absent:   true,
		},
		{name: "kafka", interval: often, publish: s.kafkaPublisher("kafka"), local: s.kafkaSubscriber("kafka")},
		{
			name:     "http",
			interval: often,
			publish:  s.httpPublisher("site/local/http"),
			local:    s.websocketSubscriber("site/local/http"),
		},
		{
			name:     "websocket-rule",
			interval: often,
			publish:  s.websocketPublisher("site/local/readings"),
			target:   "results",
			rules:    []string{"readings", "renamed"},
		},
		{
			name:      "downlink",
			interval:  often,
			publish:   s.cloudPublisher("gateway-commands", ""),
			local:     s.pulsarSubscriber("site/local/commands"),
			fromCloud: true,
		},
		{
			name:     "new-topics",
			interval: rarely,
			publish:  s.pulsarPublisher("installer", numbered("site/local/new-")),
			creates:  true,
		},
		{name: "new-sessions", interval: rarely, publish: s.mqttNewcomer(), creates: true},
		{name: "new-users", interval: rarely, publish: s.guest()},
		{name: "anonymous", interval: rarely, publish: s.mqttPublisher("", "local/lamp", 1)},
		{name: "owner", interval: rarely, publish: s.owner()},
		{name: "dashboard", interval: rarely, publish: s.dashboard()},
	})
}

func qos1Names() []string { return []string{"site/lamp", "site/blind", "site/display", "site/room"} }

// qos1Streams returns streams of retained messages with QoS 1, which a commit delay delivers before their sync. The
// persistent subscribers are present, absent and stalled. The last publisher reports rarely, and keeps its connection.
func qos1Streams(s *site) (all []*stream) {
	for i, name := range qos1Names() {
		all = append(all, &stream{
			name:     name,
			interval: 200 * time.Millisecond,
			publish:  s.mqttPublisherOf("mqtt", mqtttest.Packet{Topic: name, QoS: 1, Retain: true}),
			local:    s.mqttSubscriber("mqtt", fmt.Sprint("qos1-", i), name),
			retains:  true,
		})
	}

	all[1].absent = true
	all[2].absent = true
	all[2].stalls = true
	all[3].steady = true
	all[3].interval = 2100 * time.Millisecond

	return all
}

func same(name string) func() string { return func() string { return name } }

// numbered returns a function that returns the prefix followed by 0, 1, 2 and so on.
func numbered(prefix string) func() string {
	n := -1

	return func() string {
		n++
		return fmt.Sprint(prefix, n)
	}
}

func dialer(host string) *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(host)}, Timeout: patience}
}

// publishEach calls send for each payload of next.
func publishEach(next func() []byte, send func(payload []byte) error) error {
	for payload := next(); payload != nil; payload = next() {
		if err := send(payload); err != nil {
			return err
		}
	}

	return nil
}

type constantBackoff struct{}

func (constantBackoff) Next() time.Duration       { return retryDelay }
func (constantBackoff) IsMaxBackoffReached() bool { return false }
func (constantBackoff) Reset()                    {}

func newBackoff() backoff.Policy { return constantBackoff{} }

func (s *site) pulsarClient(user string) (c pulsar.Client, err error) {
	o := harness.ClientOptions("pulsar://" + s.listen["pulsar"])
	o.OperationTimeout = patience / 2 // this also limits the client's backoff for lookups
	if o.Authentication, err = pulsar.NewAuthenticationBasic(user, password); err != nil {
		return nil, err
	}

	return pulsar.NewClient(o)
}

// pulsarPublisher returns a publisher that calls topic to choose the topic of each connection.
func (s *site) pulsarPublisher(user string, topic func() string) publisher {
	return publishWith(func() (pulsar.Client, error) { return s.pulsarClient(user) }, topic, "")
}

func (s *site) cloudClient() (pulsar.Client, error) {
	return pulsar.NewClient(harness.ClientOptions(s.cloud.URL))
}

func (s *site) cloudPublisher(topic, key string) publisher {
	return publishWith(s.cloudClient, same(s.cloud.namespace+"/"+topic), key)
}

func publishWith(connect func() (pulsar.Client, error), topic func() string, key string) publisher {
	return func(ctx context.Context, next func() []byte) error {
		client, err := connect()
		if err != nil {
			return err
		}
		defer client.Close()

		producer, err := client.CreateProducer(pulsar.ProducerOptions{
			Topic:             "persistent://" + topic(),
			DisableBatching:   true,
			SendTimeout:       patience / 2,
			BackOffPolicyFunc: newBackoff,
		})
		if err != nil {
			return err
		}

		return publishEach(next, func(payload []byte) error {
			m := &pulsar.ProducerMessage{Key: key, Payload: payload}
			if key != "" { // It is for an MQTT subscriber, which can then tell a duplicate from a redelivery.
				m.Properties = map[string]string{"mqtt.qos": "2"}
			}

			_, err := producer.Send(ctx, m)

			return err
		})
	}
}

func (s *site) pulsarSubscriber(topic string) subscriber {
	return subscribeWith(func() (pulsar.Client, error) { return s.pulsarClient("pulsar") }, topic, "bystander")
}

func (s *site) cloudSubscriber(topic string) subscriber {
	return subscribeWith(s.cloudClient, s.cloud.namespace+"/"+topic, "bystander")
}

// subscribeWith returns a subscriber that skips the messages with the given keys.
func subscribeWith(connect func() (pulsar.Client, error), topic, subscription string, skipped ...string) subscriber {
	return func(ctx context.Context, ready func(), deliver func(string, []byte)) error {
		client, err := connect()
		if err != nil {
			return err
		}
		defer client.Close()

		consumer, err := client.Subscribe(pulsar.ConsumerOptions{
			Topic:             "persistent://" + topic,
			SubscriptionName:  subscription,
			BackOffPolicyFunc: newBackoff,
		})
		if err != nil {
			return err
		}

		ready()

		return consume(ctx, consumer, deliver, skipped...)
	}
}

func consume(ctx context.Context, consumer pulsar.Consumer, deliver func(string, []byte), skipped ...string) error {
	for {
		m, err := consumer.Receive(ctx)
		if err != nil {
			return err
		}

		if !slices.Contains(skipped, m.Key()) {
			deliver(fmt.Sprint(m.ID(), ":", m.ID().BatchIdx()), m.Payload())
		}

		_ = consumer.Ack(m) // a lost acknowledgement causes a redelivery
	}
}

// withMQTT calls fn with an accepted connection, which is closed when fn returns or ctx ends.
func (s *site) withMQTT(
	ctx context.Context, host string, connect mqtttest.Packet, fn func(*mqtttest.Conn) error,
) error {
	nc, err := dialer(host).DialContext(ctx, "tcp", s.listen["mqtt"])
	if err != nil {
		return err
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()

	c := mqtttest.NewConn(nc, mqtttest.V5)
	if connect.UserName != "" && connect.Password == "" {
		connect.Password = password
	}

	if _, err := c.Handshake(connect); err != nil {
		return err
	}

	return fn(c)
}

// exchange sends a packet, and returns an error unless the response reports success.
func exchange(c *mqtttest.Conn, p mqtttest.Packet) error {
	if err := c.Send(p); err != nil {
		return err
	}

	response, err := c.Next()
	if err == nil && isRefusal(response) {
		return fmt.Errorf("refused: %v", response)
	}

	return err
}

func isRefusal(p mqtttest.Packet) bool {
	return p.Type == mqtttest.DISCONNECT || p.Reason >= 0x80 || (len(p.Reasons) > 0 && p.Reasons[0] >= 0x80)
}

func (s *site) mqttPublisher(user, topic string, qos byte) publisher {
	return s.mqttPublisherOf(user, mqtttest.Packet{Topic: topic, QoS: qos})
}

// mqttPublisherOf returns a publisher that sends p with each payload.
func (s *site) mqttPublisherOf(user string, p mqtttest.Packet) publisher {
	p.Type = mqtttest.PUBLISH
	p.ID = 1

	return func(ctx context.Context, next func() []byte) error {
		return s.withMQTT(ctx, mqttHost,
			mqtttest.Packet{UserName: user, CleanStart: true}, func(c *mqtttest.Conn) error {
				return publishEach(next, func(payload []byte) error {
					p.Payload = string(payload)
					if err := exchange(c, p); err != nil || p.QoS == 1 {
						return err
					}

					return exchange(c, mqtttest.Packet{Type: mqtttest.PUBREL, ID: 1})
				})
			})
	}
}

func persistentSession(user, clientID string) mqtttest.Packet {
	return mqtttest.Packet{
		Type: mqtttest.CONNECT, UserName: user, Password: password, ClientID: clientID,
		Properties: mqtttest.Properties{mqtttest.SessionExpiry.Int(3600)},
	}
}

func subscribePacket(filter string, qos byte) mqtttest.Packet {
	return mqtttest.Packet{Type: mqtttest.SUBSCRIBE, ID: 1, Filters: []mqtttest.Filter{{Topic: filter, Options: qos}}}
}

// mqttSubscriber receives with up to QoS 2 in a persistent session. It subscribes only once.
func (s *site) mqttSubscriber(user, clientID, filter string) subscriber {
	subscribed := false
	unreleased := map[uint16]bool{}
	restores := s.restores.Load()
	sentBy := map[string]int32{} // the broker process that has last sent each payload with QoS 1

	return func(ctx context.Context, ready func(), deliver func(string, []byte)) error {
		return s.withMQTT(ctx, mqttHost, persistentSession(user, clientID), func(c *mqtttest.Conn) error {
			if n := s.restores.Load(); n != restores { // the restored session uses its packet IDs again
				unreleased = map[uint16]bool{}
				restores = n
			}

			if !subscribed {
				if err := exchange(c, subscribePacket(filter, 2)); err != nil {
					return err
				}

				subscribed = true
			}

			process := s.starts.Load()
			ready()

			for {
				p, err := c.Next()
				switch {
				case err != nil:
				case p.Type == mqtttest.PUBREL:
					delete(unreleased, p.ID)
					err = c.Send(mqtttest.Packet{Type: mqtttest.PUBCOMP, ID: p.ID})
				case p.Type == mqtttest.PUBLISH && p.QoS == 1:
					id := "QoS 1" // a repeat counts as a redelivery if it has DUP or follows a restart
					if !p.Dup && sentBy[p.Payload] == process {
						id = "QoS 1 without DUP"
					}

					sentBy[p.Payload] = process
					deliver(id, []byte(p.Payload))
					err = c.Send(mqtttest.Packet{Type: mqtttest.PUBACK, ID: p.ID})
				case p.Type == mqtttest.PUBLISH:
					if !unreleased[p.ID] {
						deliver("", []byte(p.Payload))
					}

					unreleased[p.ID] = p.QoS == 2
					err = c.Send(mqtttest.Packet{Type: mqtttest.PUBREC, ID: p.ID})
				default:
					err = fmt.Errorf("unexpected packet: %v", p)
				}

				if err != nil {
					return err
				}
			}
		})
	}
}

// mqttNewcomer returns a publisher that creates a persistent session with a subscription instead of sending a message.
// Like a device, it retries a client ID until the broker accepts it.
func (s *site) mqttNewcomer() publisher {
	nextID := numbered("device-")
	id := nextID()

	return func(ctx context.Context, next func() []byte) error {
		return publishEach(next, func([]byte) error {
			err := s.withMQTT(ctx, mqttHost, persistentSession("mqtt", id), func(c *mqtttest.Conn) error {
				return exchange(c, subscribePacket("site/"+id, 1))
			})
			if err == nil {
				id = nextID()
			}

			return err
		})
	}
}

// guest returns a publisher that logs in to the admin listener as a new user instead of sending a message.
func (s *site) guest() publisher {
	n := 0

	return func(ctx context.Context, next func() []byte) error {
		return publishEach(next, func([]byte) error {
			n++
			status, body, err := s.request(ctx, guestHost, fmt.Sprint("guest-", n%guests), http.MethodGet,
				"http://"+s.listen["admin"]+"/admin/v2/tenants", "")
			if err == nil && status != http.StatusForbidden { // the user is known, but has no permission
				return fmt.Errorf("status %d: %s", status, body)
			}

			return err
		})
	}
}

func (s *site) kafkaClient(options ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(options,
		kgo.SeedBrokers(s.listen["kafka"]), kgo.Dialer(dialer(kafkaHost).DialContext),
		kgo.SASL(plain.Auth{User: "kafka", Pass: password}.AsMechanism()),
		kgo.MetadataMinAge(retryDelay), kgo.RetryBackoffFn(func(int) time.Duration { return retryDelay }),
	)...)
}

func (s *site) kafkaPublisher(topic string) publisher {
	return func(ctx context.Context, next func() []byte) error {
		client, err := s.kafkaClient()
		if err != nil {
			return err
		}
		defer client.Close()
		defer context.AfterFunc(ctx, client.Close)() // an idempotent producer ignores ctx once it has sent a record

		return publishEach(next, func(payload []byte) error {
			return client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: payload}).FirstErr()
		})
	}
}

// kafkaSubscriber consumes as the only member of a group, and commits the offsets of delivered records.
func (s *site) kafkaSubscriber(topic string) subscriber {
	return func(ctx context.Context, ready func(), deliver func(string, []byte)) error {
		client, err := s.kafkaClient(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(kafkaGroup), kgo.DisableAutoCommit(),
			kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(time.Second), kgo.FetchMaxWait(time.Second),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { ready() }))
		if err != nil {
			return err
		}
		defer client.Close()

		for {
			fetches := client.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}

			for r := range fetches.RecordsAll() {
				deliver(fmt.Sprint(r.Offset), r.Value)
			}

			if err := client.CommitUncommittedOffsets(ctx); err != nil {
				return err
			}
		}
	}
}

func (s *site) httpPublisher(topic string) publisher {
	return func(ctx context.Context, next func() []byte) error {
		return publishEach(next, func(payload []byte) error {
			status, body, err := s.request(ctx, httpHost, "http", http.MethodPost,
				"http://"+s.listen["http"]+"/publish/"+topic, string(payload))
			if err == nil && status != http.StatusOK {
				return fmt.Errorf("status %d: %s", status, body)
			}

			return err
		})
	}
}

func (s *site) dialWebSocket(ctx context.Context, host, user, path string) (*websocket.Conn, error) {
	c, _, err := websocket.Dial(ctx, "ws://"+s.listen["http"]+"/ws/v2/"+path,
		&websocket.DialOptions{ //nolint:bodyclose // Dial closes it
			HTTPClient: &http.Client{
				Transport: &http.Transport{DialContext: dialer(host).DialContext, DisableKeepAlives: true},
			},
			HTTPHeader: http.Header{"Authorization": {basicAuth(user, password)}},
		})

	return c, err
}

func (s *site) websocketPublisher(topic string) publisher {
	return func(ctx context.Context, next func() []byte) error {
		c, err := s.dialWebSocket(ctx, websocketHost, "websocket", "producer/persistent/"+topic)
		if err != nil {
			return err
		}
		defer c.CloseNow()

		return publishEach(next, func(payload []byte) error {
			if err := wsjson.Write(ctx, c, map[string][]byte{"payload": payload}); err != nil {
				return err
			}

			var answer struct{ Result, ErrorMsg string }
			err := wsjson.Read(ctx, c, &answer)
			if err == nil && answer.Result != "ok" {
				return fmt.Errorf("refused: %v", answer)
			}

			return err
		})
	}
}

func (s *site) websocketSubscriber(topic string) subscriber {
	return func(ctx context.Context, ready func(), deliver func(string, []byte)) error {
		c, err := s.dialWebSocket(ctx, httpHost, "http", "consumer/persistent/"+topic+"/bystander")
		if err != nil {
			return err
		}
		defer c.CloseNow()

		ready()

		for {
			var m struct {
				MessageID string
				Payload   []byte
			}
			if err := wsjson.Read(ctx, c, &m); err != nil {
				return err
			}

			deliver(m.MessageID, m.Payload)
			if err := wsjson.Write(ctx, c, map[string]string{"messageId": m.MessageID}); err != nil {
				return err
			}
		}
	}
}
