package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/exit"
)

// maxSensors bounds the demo: each sensor is a goroutine.
const maxSensors = 10_000

type demoFlags struct {
	clientFlags
	sensors int
	rate    float64
	seconds int
}

// sensorKind describes a simulated quantity. Its name is also the topic name.
type sensorKind struct {
	name, unit      string
	mean, amplitude float64
	noise, period   float64 // period is in seconds
}

func sensorKinds() []sensorKind {
	return []sensorKind{
		{name: "temperature", unit: "°C", mean: 21, amplitude: 4, noise: 0.1, period: 60},
		{name: "humidity", unit: "%", mean: 55, amplitude: 10, noise: 0.5, period: 90},
		{name: "vibration", unit: "mm/s", mean: 2.8, amplitude: 0.6, noise: 0.4, period: 20},
	}
}

func (a *App) demoCommand() *cobra.Command {
	f := &demoFlags{}
	c := &cobra.Command{
		Use:     "demo",
		Short:   "Publish simulated sensor readings to a running broker",
		Long:    "Simulated sensors publish JSON readings to the topics temperature, humidity and vibration in public/default, keyed by sensor name. A consumer reads them back, and statistics are printed every second until the demo is interrupted.",
		Example: "  wayside demo --sensors 50",
		Args:    noArgs,
	}
	f.add(c)
	c.Flags().IntVar(&f.sensors, "sensors", 12, "simulate `N` sensors")
	c.Flags().Float64Var(&f.rate, "rate", 1, "publish `R` readings per second per sensor")
	c.Flags().IntVar(&f.seconds, "seconds", 0, "exit after `N` seconds")
	c.RunE = func(c *cobra.Command, _ []string) error { return a.demo(c.Context(), f) }
	return c
}

func (a *App) demo(ctx context.Context, f *demoFlags) error {
	if f.sensors < 1 || f.sensors > maxSensors || f.rate <= 0 || f.rate > 1000 || f.seconds < 0 {
		return exit.New(exit.Usage, "invalid usage", "--sensors, --rate", fmt.Sprintf("at most %d sensors and 1000 readings per second each", maxSensors))
	}
	ctx, cancel := a.signalContext(ctx)
	defer cancel()
	if f.seconds > 0 {
		ctx, cancel = context.WithTimeout(ctx, time.Duration(f.seconds)*time.Second)
		defer cancel()
	}
	client, err := f.connect(ctx, a.credentials, a.Stderr)
	if err != nil {
		return err
	}
	d := &demoRun{client: client, out: a.Stdout}
	closers, err := d.run(ctx, f)
	closeWithTimeout(append(closers, client.Close)...)
	if err == nil {
		fmt.Fprintf(a.Stdout, "%d published, %d confirmed, %d received\n", d.published.Load(), d.confirmed.Load(), d.received.Load())
	}
	return err
}

// demoRun holds the state of a running demo.
type demoRun struct {
	client pulsar.Client
	out    io.Writer

	published atomic.Int64
	confirmed atomic.Int64
	received  atomic.Int64
	latency   atomic.Int64 // end-to-end latency of the latest message, in nanoseconds

	mu      sync.Mutex
	failure error // latest error since the previous line of statistics
}

// reading is the payload of a demo message.
type reading struct {
	Sensor string  `json:"sensor"`
	Number int     `json:"number"`
	Value  float64 `json:"value"`
	Unit   string  `json:"unit"`
	Time   string  `json:"time"`
}

// run blocks until ctx ends. The caller must call closers in order, even after an error.
func (d *demoRun) run(ctx context.Context, f *demoFlags) (closers []func(), err error) {
	consumer, err := d.client.Subscribe(d.consumerOptions())
	if err != nil {
		return nil, exit.New(exit.Failure, "cannot subscribe", "temperature, humidity, vibration", err.Error())
	}
	closers = append(closers, consumer.Close)
	producers, err := d.producers()
	for _, p := range producers {
		closers = append(closers, func() { flushWithTimeout(p) }, p.Close)
	}
	if err != nil {
		return closers, err
	}
	fmt.Fprintf(d.out, "%d sensors each publish %g readings/s to temperature, humidity and vibration; press Ctrl-C to stop\n", f.sensors, f.rate)
	sending, cancel := withGracePeriod(ctx)
	closers = append(closers, cancel)
	var group sync.WaitGroup
	for i := range f.sensors {
		group.Go(func() { d.runSensor(ctx, sending, i, producers[i%len(producers)], f.rate) })
	}
	group.Go(func() { d.consume(ctx, consumer) })
	group.Go(func() { d.printStats(ctx) })
	group.Wait()
	return closers, nil
}

// consumerOptions returns the options for a non-durable subscription to all demo topics.
func (d *demoRun) consumerOptions() pulsar.ConsumerOptions {
	var topics []string
	for _, kind := range sensorKinds() {
		topics = append(topics, kind.name)
	}
	return pulsar.ConsumerOptions{
		Topics: topics, SubscriptionName: fmt.Sprintf("wayside-demo-%d", time.Now().UnixNano()),
		SubscriptionMode: pulsar.NonDurable, Type: pulsar.Exclusive,
	}
}

func (d *demoRun) producers() ([]pulsar.Producer, error) {
	var created []pulsar.Producer
	for _, kind := range sensorKinds() {
		p, err := d.client.CreateProducer(pulsar.ProducerOptions{Topic: kind.name})
		if err != nil {
			return created, exit.New(exit.Failure, "cannot publish", kind.name, err.Error())
		}
		created = append(created, p)
	}
	return created, nil
}

// runSensor publishes the readings of sensor i until ctx ends, after a random initial delay. Sends
// in flight use the sending context.
func (d *demoRun) runSensor(ctx, sending context.Context, i int, p pulsar.Producer, perSecond float64) {
	kind := sensorKinds()[i%len(sensorKinds())]
	name := fmt.Sprintf("sensor-%02d", i+1)
	limiter := newRateLimiter(perSecond)
	sleep(ctx, time.Duration(rand.Float64()/perSecond*float64(time.Second)))
	for n := 1; limiter.Wait(ctx) == nil; n++ {
		now := time.Now()
		phase := 2*math.Pi*float64(now.UnixMilli())/1000/kind.period + float64(i)
		value := kind.mean + kind.amplitude*math.Sin(phase) + kind.noise*rand.NormFloat64()
		payload, err := json.Marshal(reading{name, n, math.Round(value*100) / 100, kind.unit, now.UTC().Format(time.RFC3339Nano)})
		if err != nil {
			d.fail(err)
			return
		}
		d.published.Add(1)
		p.SendAsync(sending, &pulsar.ProducerMessage{Payload: payload, Key: name, EventTime: now}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			if err != nil {
				d.fail(err)
				return
			}
			d.confirmed.Add(1)
		})
	}
}

func (d *demoRun) fail(err error) {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = err
}

func (d *demoRun) consume(ctx context.Context, consumer pulsar.Consumer) {
	for {
		message, err := consumer.Receive(ctx)
		if err != nil {
			return
		}
		d.received.Add(1)
		d.latency.Store(int64(time.Since(message.EventTime())))
		if err := consumer.Ack(message); err != nil {
			d.fail(err)
		}
	}
}

func (d *demoRun) printStats(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for before := int64(0); ; {
		select {
		case <-ctx.Done():
			return
		case now := <-ticker.C:
			published := d.published.Load()
			fmt.Fprintf(d.out, "%s  %d msg/s, %d published, %d confirmed, %d received, latency %v%s\n",
				now.Format(time.TimeOnly), published-before, published, d.confirmed.Load(), d.received.Load(),
				time.Duration(d.latency.Load()).Round(100*time.Microsecond), d.lastFailure())
			before = published
		}
	}
}

func (d *demoRun) lastFailure() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failure == nil {
		return ""
	}
	text := "; last error: " + d.failure.Error()
	d.failure = nil
	return text
}

func flushWithTimeout(p pulsar.Producer) {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	// The final summary shows any unconfirmed messages.
	_ = p.FlushWithCtx(ctx)
}
