package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
)

// pulsarDriver uses the official Go client. An empty admin URL denotes a null broker, which has no
// topics to prepare or drop.
type pulsarDriver struct {
	url, admin string
	login      login
}

func (d *pulsarDriver) client() (pulsar.Client, error) {
	o := pulsar.ClientOptions{
		URL: d.url, ConnectionTimeout: 10 * time.Second, OperationTimeout: 30 * time.Second,
		Logger: log.DefaultNopLogger(), MetricsRegisterer: prometheus.NewRegistry(),
		MetricsCardinality: pulsar.MetricsCardinalityNone,
	}

	if d.login.user != "" {
		var err error
		if o.Authentication, err = pulsar.NewAuthenticationBasic(d.login.user, d.login.password); err != nil {
			return nil, err
		}
	}

	return pulsar.NewClient(o)
}

func (d *pulsarDriver) prepare(t topic) error {
	if d.admin == "" {
		return nil
	}

	c, err := d.client()
	if err != nil {
		return err
	}
	defer c.Close()

	for _, s := range t.subscriptions {
		consumer, err := c.Subscribe(t.options(s))
		if err != nil {
			return err
		}

		consumer.Close()
	}

	return nil
}

func (t topic) options(subscription string) pulsar.ConsumerOptions {
	o := pulsar.ConsumerOptions{
		Topic:                       t.name,
		SubscriptionName:            subscription,
		SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	}
	if t.shared {
		o.Type = pulsar.Shared
	}

	return o
}

func (d *pulsarDriver) drop(t topic) error {
	if d.admin == "" {
		return nil
	}

	return adminRequest(http.MethodDelete, d.admin+"/admin/v2/persistent/public/default/"+t.name+"?force=true")
}

// adminRequest sends a request without a body and expects status 204.
func adminRequest(method, url string) error {
	request, err := http.NewRequest(method, url, nil)
	if err != nil {
		return err
	}

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusNoContent {
		return fmt.Errorf("%s %s: status %d", method, url, response.StatusCode)
	}

	return nil
}

// metric returns the sum of all series of a Prometheus metric.
func (d *pulsarDriver) metric(name string) (float64, error) {
	response, err := http.Get(d.admin + "/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("read the metrics: status %d", response.StatusCode)
	}

	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}

	sum := 0.0
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			if err != nil {
				return 0, fmt.Errorf("metric %s: %w", name, err)
			}

			sum += value
		}
	}

	return sum, nil
}

func (d *pulsarDriver) open(t topic, batch int) (publisher, error) {
	c, err := d.client()
	if err != nil {
		return nil, err
	}

	o := pulsar.ProducerOptions{
		Topic:              t.name,
		DisableBatching:    batch == 0,
		MaxPendingMessages: window,
		SendTimeout:        time.Minute,
	}
	if batch > 0 {
		o.BatchingMaxMessages = uint(batch)
		o.BatchingMaxSize = 1 << 20
		o.BatchingMaxPublishDelay = time.Millisecond
	}

	p, err := c.CreateProducer(o)
	if err != nil {
		c.Close()
		return nil, err
	}

	return &pulsarPublisher{c, p}, nil
}

type pulsarPublisher struct {
	client   pulsar.Client
	producer pulsar.Producer
}

func (p *pulsarPublisher) publish(payload []byte) error {
	_, err := p.producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: payload})
	return err
}

func (p *pulsarPublisher) send(payload []byte, done func(error)) {
	p.producer.SendAsync(context.Background(), &pulsar.ProducerMessage{Payload: payload},
		func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { done(err) })
}

func (p *pulsarPublisher) flush() error { return p.producer.FlushWithCtx(context.Background()) }

func (p *pulsarPublisher) close() {
	p.producer.Close()
	p.client.Close()
}

func (d *pulsarDriver) consume(t topic, subscription string, prefetch int, handle func([]byte)) (consumer, error) {
	client, err := d.client()
	if err != nil {
		return nil, err
	}

	o := t.options(subscription)
	o.ReceiverQueueSize = prefetch
	one, err := client.Subscribe(o)
	if err != nil {
		client.Close()
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.Background())
	c := &pulsarConsumer{client: client, consumer: one, cancel: cancel}
	c.reader.Go(func() { c.failure = c.read(ctx, handle) })

	return c, nil
}

type pulsarConsumer struct {
	client   pulsar.Client
	consumer pulsar.Consumer
	cancel   context.CancelFunc
	reader   sync.WaitGroup
	failure  error
}

func (c *pulsarConsumer) read(ctx context.Context, handle func([]byte)) error {
	for {
		m, err := c.consumer.Receive(ctx)
		if errors.Is(err, context.Canceled) {
			return nil
		}

		if err != nil {
			return err
		}

		handle(m.Payload())
		if err := c.consumer.Ack(m); err != nil {
			return err
		}
	}
}

func (c *pulsarConsumer) close() error {
	c.cancel()
	c.reader.Wait()
	c.consumer.Close()
	c.client.Close()

	return c.failure
}
