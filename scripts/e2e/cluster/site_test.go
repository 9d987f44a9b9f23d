package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	mqtt "github.com/eclipse/paho.mqtt.golang"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// every calls fn five times a second, until stop is called or the test ends. stop waits for the last call.
func every(t *testing.T, fn func()) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			fn()
			time.Sleep(200 * time.Millisecond)
		}
	})

	t.Cleanup(running.Wait)

	return func() {
		cancel()
		running.Wait()
	}
}

// A sender publishes the numbers from 0 on, each after the acknowledgement of the one before.
type sender struct {
	acknowledged atomic.Int64
	stop         func()
}

func startSender(t *testing.T, send func(payload []byte) error) *sender {
	s := &sender{}
	s.stop = every(t, func() {
		if err := send(fmt.Append(nil, s.acknowledged.Load())); err != nil && t.Context().Err() == nil {
			t.Errorf("failed to publish: %v", err)
		}

		s.acknowledged.Add(1)
	})

	return s
}

func startPulsarSender(t *testing.T, client pulsar.Client, topic string) *sender {
	var producer pulsar.Producer
	retry(t, func() (err error) {
		producer, err = client.CreateProducer(pulsar.ProducerOptions{
			Topic:           topic,
			SendTimeout:     -1,
			DisableBatching: true,
		})

		return err
	})

	return startSender(t, func(payload []byte) error {
		_, err := producer.Send(t.Context(), &pulsar.ProducerMessage{Payload: payload})
		return err
	})
}

func startMQTTSender(t *testing.T, address, topic string) *sender {
	await := func(token mqtt.Token) error {
		if !token.WaitTimeout(patience) {
			return errors.New("no answer from the MQTT listener")
		}

		return token.Error()
	}

	client := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address))
	harness.Must(t, await(client.Connect()))
	t.Cleanup(func() { client.Disconnect(0) })

	return startSender(t, func(payload []byte) error { return await(client.Publish(topic, 1, false, payload)) })
}

// A report is the part of a gateway's status that the tests check.
type report struct {
	Problems []problem
	Uplink   api.Status
}

type problem struct{ Code, Severity, Message string }

func fetchReport(b *harness.Broker) (report, error) {
	var status struct {
		Problems []problem
		Sections struct{ Uplink api.Status }
	}
	_, text, err := b.Do(http.MethodGet, harness.StatusPath, "")
	if err == nil {
		err = json.Unmarshal([]byte(text), &status)
	}

	return report{status.Problems, status.Sections.Uplink}, err
}

// A site is a gateway with an mqtt route, a from route, a downlink and status records, and a sender for each route.
type site struct {
	*harness.Broker
	t      *testing.T
	prefix string // of its cloud topics
	sensor *sender
	meter  *sender

	mu   sync.Mutex
	seen observations
}

// observations summarizes the status reports of a site.
type observations struct {
	problems     map[problem]bool
	longestRetry float64 // seconds
}

// startSite starts a site whose downlink reads the topic "commands" of the namespace.
func startSite(c *cluster, namespace, id, url string) *site {
	t := c.t
	s := &site{t: t, prefix: namespace + "/" + id, seen: observations{problems: map[problem]bool{}}}
	mqttAddress := harness.FreeAddr()
	s.Broker = harness.StartBroker(t, t.TempDir(), harness.Set(
		"edge.id="+id, "listen.mqtt="+mqttAddress, "uplink.url="+url, c.tokenSetting(),
		fmt.Sprintf(`uplink.routes=[{mqtt: "sensors/#", to: %s-sensors}, {from: meter, to: %[1]s-meter}]`, s.prefix),
		fmt.Sprintf(`uplink.downlinks=[{from: %s/commands, to: commands, start: earliest}]`, namespace),
		"uplink.status.to="+namespace+"/wayside.status", "uplink.status.every=10s",
	)...)
	s.TopicRequest(t, http.MethodPut, "commands/subscription/keep", "")

	s.sensor = startMQTTSender(t, mqttAddress, "sensors/boiler")
	s.meter = startPulsarSender(t, s.Client(), "meter")
	every(t, s.observe)

	return s
}

func (s *site) observe() {
	r, err := fetchReport(s.Broker)
	if err != nil {
		s.t.Errorf("%s: %v", s.prefix, err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, p := range r.linkProblems() {
		s.seen.problems[p] = true
	}

	for _, topic := range r.Uplink.Topics {
		s.seen.longestRetry = max(s.seen.longestRetry, topic.RetrySeconds)
	}

	for _, downlink := range r.Uplink.Downlinks {
		s.seen.longestRetry = max(s.seen.longestRetry, downlink.RetrySeconds)
	}
}

// linkProblems leaves out the problems of the test machine, such as a slow disk or an unsynchronized clock.
func (r *report) linkProblems() (found []problem) {
	for _, p := range r.Problems {
		concernsLink := strings.HasPrefix(p.Code, "uplink_") || strings.HasPrefix(p.Code, "downlink_")
		if concernsLink && p.Severity != "info" {
			found = append(found, p)
		}
	}

	return found
}

// takeObservations returns the observations since the last call.
func (s *site) takeObservations() observations {
	s.mu.Lock()
	defer s.mu.Unlock()

	seen := s.seen
	s.seen = observations{problems: map[problem]bool{}}

	return seen
}

// awaitReport waits for a status report that accept accepts.
func awaitReport(t *testing.T, b *harness.Broker, what string, accept func(*report) bool) {
	t.Helper()
	retry(t, func() error {
		r, err := fetchReport(b)
		if err == nil && !accept(&r) {
			return fmt.Errorf("waiting for %s; the status is %+v", what, r)
		}

		return err
	})
}
