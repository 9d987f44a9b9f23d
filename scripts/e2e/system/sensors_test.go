package system

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const (
	pulsarTopic   = "readings"
	readingPrefix = "reading of "
	// interval is a sensor's pause between two messages.
	interval = 25 * time.Millisecond
	// connectTimeout is short because QEMU accepts connections before the guest's network is up.
	connectTimeout = 4 * time.Second
	retryDelay     = 200 * time.Millisecond
)

// A sensor publishes numbered messages, each after the previous one was acknowledged. It resends an
// unacknowledged message when it reconnects.
type sensor struct {
	name         string
	atLeastOnce  bool         // the broker cannot recognize a resend
	acknowledged atomic.Int64 // also the number of the current message
}

// payload returns the current message. The number of the attempt distinguishes a sensor's resend from
// a duplicate that the broker has made.
func (s *sensor) payload(attempt int) string {
	n := s.acknowledged.Load()
	return fmt.Sprintf("%s%s %d %d %s", readingPrefix, s.name, n, attempt, strings.Repeat("x", int(n%8)*200))
}

// verify returns an error unless payloads has each acknowledged message of the sensor once and in
// order, apart from the resends that it counts.
func (s *sensor) verify(payloads []string) (resent int, err error) {
	var next, lastAttempt int64
	for _, payload := range payloads {
		numbers, ok := strings.CutPrefix(payload, readingPrefix+s.name+" ")
		if !ok {
			continue
		}

		var n, attempt int64
		if _, err := fmt.Sscan(numbers, &n, &attempt); err != nil {
			return 0, fmt.Errorf("payload %.60q: %w", payload, err)
		}

		switch {
		case n == next:
			next++
		case n == next-1 && s.atLeastOnce && attempt > lastAttempt:
			resent++
		default:
			return 0, fmt.Errorf("message %d arrived where %d was due", n, next)
		}

		lastAttempt = attempt
	}

	if want := s.acknowledged.Load(); next != want {
		return 0, fmt.Errorf("%d messages arrived, but %d were acknowledged", next, want)
	}

	return resent, nil
}

// sensors is a group of running sensors.
type sensors struct {
	pulsarAddr, mqttAddr string

	all       []*sensor
	finishing atomic.Bool // start no further message
	running   sync.WaitGroup
	finished  atomic.Int32
}

// startSensors starts two sensors each for MQTT QoS 1, MQTT QoS 2 and the official Pulsar client.
func startSensors(t *testing.T, pulsarAddr, mqttAddr string) *sensors {
	g := &sensors{pulsarAddr: pulsarAddr, mqttAddr: mqttAddr}
	start := func(s *sensor, publish func(*sensor)) {
		g.all = append(g.all, s)
		g.running.Go(func() {
			defer g.finished.Add(1)

			publish(s)
		})
	}
	ctx := t.Context()
	for i, v := range []mqtttest.Version{mqtttest.V311, mqtttest.V5} {
		start(&sensor{name: fmt.Sprint("qos1-", i), atLeastOnce: true}, func(s *sensor) { g.publishMQTT(ctx, s, v, 1) })
		start(&sensor{name: fmt.Sprint("qos2-", i)}, func(s *sensor) { g.publishMQTT(ctx, s, v, 2) })
		start(&sensor{name: fmt.Sprint("pulsar-", i)}, func(s *sensor) {
			if err := g.publishPulsar(ctx, s); err != nil && ctx.Err() == nil {
				t.Errorf("%s: %v", s.name, err)
			}
		})
	}

	t.Cleanup(g.running.Wait)

	return g
}

// awaitProgress waits until n more messages of every sensor are acknowledged.
func (g *sensors) awaitProgress(t *testing.T, n int64) {
	t.Helper()
	var targets []int64
	for _, s := range g.all {
		targets = append(targets, s.acknowledged.Load()+n)
	}

	for i, s := range g.all {
		await(t, "acknowledgements for "+s.name, func() bool { return s.acknowledged.Load() >= targets[i] })
	}
}

// finish waits until every sensor has completed its current message and stopped.
func (g *sensors) finish(t *testing.T) {
	t.Helper()
	g.finishing.Store(true)
	await(t, "the sensors to finish", func() bool { return int(g.finished.Load()) == len(g.all) })
}

// publishPulsar relies on the client to reconnect and resend, and on the broker's deduplication.
func (g *sensors) publishPulsar(ctx context.Context, s *sensor) error {
	options := harness.ClientOptions("pulsar://" + g.pulsarAddr)
	options.ConnectionTimeout = connectTimeout
	options.OperationTimeout = connectTimeout
	client, err := pulsar.NewClient(options)
	if err != nil {
		return err
	}
	defer client.Close()

	var producer pulsar.Producer
	if err := harness.Retry(ctx, func() (err error) {
		producer, err = client.CreateProducer(pulsar.ProducerOptions{Topic: pulsarTopic, Name: s.name, SendTimeout: -1,
			DisableBatching: true, BackOffPolicyFunc: func() backoff.Policy { return constantBackoff{} }})
		return err
	}); err != nil {
		return err
	}

	for ; !g.finishing.Load(); time.Sleep(interval) {
		if _, err := producer.Send(ctx, &pulsar.ProducerMessage{Payload: []byte(s.payload(0))}); err != nil {
			return err
		}

		s.acknowledged.Add(1)
	}

	return nil
}

type constantBackoff struct{}

func (constantBackoff) Next() time.Duration       { return retryDelay }
func (constantBackoff) IsMaxBackoffReached() bool { return false }
func (constantBackoff) Reset()                    {}

// publishMQTT publishes in a persistent session, which it resumes as MQTT 5.0, section 4.4 requires.
func (g *sensors) publishMQTT(ctx context.Context, s *sensor, v mqtttest.Version, qos byte) {
	const id = 1
	// of the current message; released means that PUBREC has arrived
	attempt := 0
	released := false
	serve := func() error {
		conn, err := mqtttest.Dial(g.mqttAddr, v)
		if err != nil {
			return err
		}
		defer conn.Close()

		conn.Timeout = connectTimeout
		_, err = conn.Handshake(mqtttest.Packet{
			ClientID:   s.name,
			Properties: mqtttest.Properties{mqtttest.SessionExpiry.Int(86400)},
		})
		if err != nil {
			return err
		}

		conn.Timeout = mqtttest.DefaultTimeout
		for ctx.Err() == nil && (attempt > 0 || !g.finishing.Load()) {
			request := mqtttest.Packet{Type: mqtttest.PUBREL, ID: id}
			if !released {
				request = mqtttest.Packet{
					Type:    mqtttest.PUBLISH,
					ID:      id,
					QoS:     qos,
					Dup:     attempt > 0,
					Topic:   "sensors/" + s.name,
					Payload: s.payload(attempt),
				}
				attempt++
			}

			if err := conn.Send(request); err != nil {
				return err
			}

			switch p, err := conn.Next(); {
			case err != nil:
				return err
			case p.Type == mqtttest.PUBREC && p.Reason < 0x80:
				released = true
			case p.Type == mqtttest.PUBACK && p.Reason < 0x80, p.Type == mqtttest.PUBCOMP:
				// a repeated PUBREL may find no packet identifier
				attempt = 0
				released = false
				s.acknowledged.Add(1)
				time.Sleep(interval)
			default:
				return fmt.Errorf("unexpected %v", p)
			}
		}

		return nil
	}
	harness.Retry(ctx, serve)
}
