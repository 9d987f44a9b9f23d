package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"
	"golang.org/x/time/rate"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/units"
)

// maxLine bounds a line of standard input, in bytes. It is the default message size limit.
const maxLine = 5 << 20

type produceFlags struct {
	clientFlags
	texts      []string
	key        string
	properties []string
	count      int
	rate       float64
}

func (a *App) produceCommand() *cobra.Command {
	f := &produceFlags{}
	c := &cobra.Command{
		Use:     "produce TOPIC",
		Short:   "Publish messages from standard input or from flags",
		Long:    "Each -m value, or else each line of standard input, becomes one message. With -n, the -m values are repeated until COUNT messages are sent, and at most COUNT lines of standard input are read.",
		Example: "  wayside produce temperature -m 21.5\n  sensor | wayside produce plant/line-1/vibration -k motor-7",
		Args:    exactlyOne("TOPIC"),
	}
	f.add(c)
	flags := c.Flags()
	flags.StringArrayVarP(&f.texts, "message", "m", nil, "publish `TEXT` as a message (repeatable)")
	flags.StringVarP(&f.key, "key", "k", "", "set the message `KEY`")
	flags.StringArrayVarP(&f.properties, "property", "p", nil, "set the message property `NAME=VALUE` (repeatable)")
	flags.IntVarP(&f.count, "count", "n", 0, "publish `COUNT` messages")
	flags.Float64Var(&f.rate, "rate", 0, "publish at most `N` messages per second (0: unlimited)")
	c.RunE = func(c *cobra.Command, args []string) error { return a.produce(c.Context(), args[0], f) }
	return c
}

func (a *App) produce(ctx context.Context, topicArg string, f *produceFlags) error {
	topic, err := parseTopic(topicArg)
	if err != nil {
		return err
	}
	properties, err := parseProperties(f.properties)
	if err != nil {
		return err
	}
	if f.count < 0 || f.rate < 0 {
		return exit.New(exit.Usage, "invalid usage", "-n and --rate", "must not be negative")
	}
	ctx, cancel := a.signalContext(ctx)
	defer cancel()
	client, err := f.connect(ctx, a.credentials, a.Stderr)
	if err != nil {
		return err
	}
	producer, err := client.CreateProducer(pulsar.ProducerOptions{Topic: topic})
	if err != nil {
		closeWithTimeout(client.Close)
		return exit.New(exit.Failure, "cannot publish", topic, withAdvice(err))
	}
	defer closeWithTimeout(producer.Close, client.Close)
	p := &publisher{producer: producer, key: f.key, properties: properties, limiter: newRateLimiter(f.rate)}
	start := time.Now()
	err = p.publishAll(ctx, f.payloads(ctx, a.Stdin))
	if err = p.finish(a.Stdout, topic, time.Since(start), err); err != nil && ctx.Err() == nil {
		err = errors.Join(err, persistenceError(client, topic))
	}
	return err
}

// persistenceError returns the error with which the broker refuses a new producer because it cannot store
// messages, or nil. The client hides that error while it reconnects, and reports only a timeout.
func persistenceError(client pulsar.Client, topic string) error {
	result := make(chan error, 1)
	closeWithTimeout(func() {
		producer, err := client.CreateProducer(pulsar.ProducerOptions{Topic: topic})
		if result <- err; err == nil {
			producer.Close()
		}
	})
	select {
	case err := <-result:
		if err != nil && strings.Contains(err.Error(), "PersistenceError") {
			return exit.New(exit.Failure, "cannot publish", topic, err.Error())
		}
	default:
	}
	return nil
}

func parseProperties(list []string) (map[string]string, error) {
	properties := map[string]string{}
	for _, s := range list {
		name, value, ok := strings.Cut(s, "=")
		if !ok || name == "" {
			return nil, exit.New(exit.Usage, "invalid usage", "-p "+s, "expected -p NAME=VALUE")
		}
		properties[name] = value
	}
	return properties, nil
}

// newRateLimiter returns a limiter for perSecond messages per second. Zero means unlimited.
func newRateLimiter(perSecond float64) *rate.Limiter {
	if perSecond == 0 {
		return rate.NewLimiter(rate.Inf, 0)
	}
	return rate.NewLimiter(rate.Limit(perSecond), 1)
}

// inputLine is a line of input or a read error.
type inputLine struct {
	data []byte
	err  error
}

// payloads returns a function that yields the next payload. It returns an error, normally io.EOF,
// when the input is exhausted or ctx ends.
func (f *produceFlags) payloads(ctx context.Context, stdin io.Reader) func() ([]byte, error) {
	sent, limit := 0, f.count
	next := func() ([]byte, error) { return []byte(f.texts[sent%len(f.texts)]), ctx.Err() }
	if len(f.texts) == 0 {
		next = nextLine(ctx, readLines(ctx, stdin))
	} else if limit == 0 {
		limit = len(f.texts)
	}
	return func() ([]byte, error) {
		if limit > 0 && sent == limit {
			return nil, io.EOF
		}
		data, err := next()
		sent++
		return data, err
	}
}

func nextLine(ctx context.Context, lines <-chan inputLine) func() ([]byte, error) {
	return func() ([]byte, error) {
		select {
		case line, more := <-lines:
			if !more {
				return nil, io.EOF
			}
			return line.data, line.err
		case <-ctx.Done():
			return nil, io.EOF
		}
	}
}

// readLines reads one line ahead. A read cannot be interrupted, so its goroutine exits at the end
// of the input or at the first line after ctx ends.
func readLines(ctx context.Context, r io.Reader) <-chan inputLine {
	lines := make(chan inputLine)
	go func() {
		defer close(lines)
		scanner := bufio.NewScanner(r)
		scanner.Buffer(nil, maxLine)
		for scanner.Scan() {
			select {
			case lines <- inputLine{data: append([]byte{}, scanner.Bytes()...)}: // nil would be a null value
			case <-ctx.Done():
				return
			}
		}
		if err := scanner.Err(); err != nil {
			select {
			case lines <- inputLine{err: inputError(err)}:
			case <-ctx.Done():
			}
		}
	}()
	return lines
}

func inputError(err error) error {
	if errors.Is(err, bufio.ErrTooLong) {
		return exit.New(exit.Failure, "line too long", "standard input", "the limit is "+units.FormatSize(maxLine))
	}
	return exit.New(exit.Failure, "cannot read", "standard input", exit.OSReason(err))
}

// publisher sends messages and counts receipts.
type publisher struct {
	producer   pulsar.Producer
	key        string
	properties map[string]string
	limiter    *rate.Limiter

	mu        sync.Mutex
	confirmed int
	failed    int
	failure   error // first send error
}

// publishAll sends until next is exhausted or ctx ends, and then waits for the receipts.
func (p *publisher) publishAll(ctx context.Context, next func() ([]byte, error)) error {
	sending, cancel := withGracePeriod(ctx)
	defer cancel()
	for {
		data, err := next()
		if err == nil && p.limiter.Wait(ctx) != nil {
			err = io.EOF
		}
		if err != nil {
			return errors.Join(ignoreEOF(err), p.flush())
		}
		p.producer.SendAsync(sending, &pulsar.ProducerMessage{Payload: data, Key: p.key, Properties: p.properties},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { p.count(err) })
	}
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

func (p *publisher) flush() error {
	ctx, cancel := context.WithTimeout(context.Background(), operationTimeout)
	defer cancel()
	if err := p.producer.FlushWithCtx(ctx); err != nil {
		return exit.New(exit.Failure, "some messages were not confirmed", p.producer.Topic(), withAdvice(err))
	}
	return nil
}

func (p *publisher) count(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.confirmed++
		return
	}
	p.failed++
	if p.failure == nil {
		p.failure = err
	}
}

func (p *publisher) finish(w io.Writer, topic string, took time.Duration, err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(w, "%d confirmed in %v\n", p.confirmed, took.Round(time.Millisecond))
	if p.failed > 0 {
		return exit.New(exit.Failure, fmt.Sprintf("%d of %d messages not confirmed", p.failed, p.failed+p.confirmed), topic, withAdvice(p.failure))
	}
	return err
}
