package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/uplink"
)

type consumeFlags struct {
	clientFlags
	subscription     string
	subscriptionType string
	count            int
	from             string
	asJSON           bool
	keys             bool
}

func (a *App) consumeCommand() *cobra.Command {
	f := &consumeFlags{}
	c := &cobra.Command{
		Use:     "consume TOPIC",
		Short:   "Print the messages of a topic",
		Long:    "With -s, consume uses a durable subscription and acknowledges each message after printing it. Without -s, it uses a reader, which creates nothing and waits if the topic does not exist yet. On a terminal, control characters are escaped, and a message's key precedes its payload. The key of an MQTT message is its MQTT topic name.",
		Example: "  wayside consume temperature\n  wayside consume temperature -s display --from earliest -n 10 --json\n  wayside consume mqtt --keys | grep ^kitchen/",
		Args:    exactlyOne("TOPIC"),
	}
	f.add(c)
	flags := c.Flags()
	flags.StringVarP(&f.subscription, "subscription", "s", "", "use the durable subscription `NAME`")
	flags.StringVarP(&f.subscriptionType, "type", "t", "exclusive", "subscription `TYPE`: exclusive, shared, failover or key_shared")
	flags.IntVarP(&f.count, "count", "n", 0, "exit after `COUNT` messages")
	flags.StringVar(&f.from, "from", "latest", "initial position of a reader or a new subscription: earliest or latest")
	flags.BoolVar(&f.keys, "keys", false, "print a message's key and a space before its payload (default: only on a terminal)")
	flags.BoolVar(&f.asJSON, "json", false, "print each message and its metadata as a line of JSON")
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := f.check(c.Flags().Changed("type")); err != nil {
			return err
		}
		if !c.Flags().Changed("keys") {
			f.keys = tty.IsTerminal(a.Stdout)
		}
		return a.consume(c.Context(), args[0], f)
	}
	return c
}

// source abstracts over a consumer and a reader.
type source struct {
	next  func(context.Context) (pulsar.Message, error)
	ack   func(pulsar.Message) error
	close func()
}

func (f *consumeFlags) check(typeSet bool) error {
	_, validType := subscriptionTypes()[f.subscriptionType]
	switch {
	case !validType:
		return exit.New(exit.Usage, "invalid usage", "-t "+f.subscriptionType, "expected exclusive, shared, failover or key_shared")
	case typeSet && f.subscription == "":
		return exit.New(exit.Usage, "invalid usage", "-t "+f.subscriptionType, "requires -s")
	case f.from != "earliest" && f.from != "latest":
		return exit.New(exit.Usage, "invalid usage", "--from "+f.from, "expected earliest or latest")
	case f.count < 0:
		return exit.New(exit.Usage, "invalid usage", "-n", "must not be negative")
	}
	return nil
}

func subscriptionTypes() map[string]pulsar.SubscriptionType {
	return map[string]pulsar.SubscriptionType{
		"exclusive": pulsar.Exclusive, "shared": pulsar.Shared, "failover": pulsar.Failover, "key_shared": pulsar.KeyShared,
	}
}

func (f *consumeFlags) open(client pulsar.Client, topic string) (*source, error) {
	if f.subscription == "" {
		return f.openReader(client, topic)
	}
	o := pulsar.ConsumerOptions{
		Topic: topic, SubscriptionName: f.subscription, Type: subscriptionTypes()[f.subscriptionType], EnableBatchIndexAcknowledgment: true,
	}
	if f.from == "earliest" {
		o.SubscriptionInitialPosition = pulsar.SubscriptionPositionEarliest
	}
	consumer, err := client.Subscribe(o)
	if err != nil {
		return nil, err
	}
	return &source{consumer.Receive, consumer.Ack, consumer.Close}, nil
}

func (f *consumeFlags) openReader(client pulsar.Client, topic string) (*source, error) {
	o := pulsar.ReaderOptions{Topic: topic, StartMessageID: pulsar.LatestMessageID(), SubscriptionRolePrefix: "wayside-consume"}
	if f.from == "earliest" {
		o.StartMessageID = pulsar.EarliestMessageID()
	}
	reader, err := client.CreateReader(o)
	if err != nil {
		return nil, err
	}
	return &source{reader.Next, func(pulsar.Message) error { return nil }, reader.Close}, nil
}

func (a *App) consume(ctx context.Context, topicArg string, f *consumeFlags) error {
	topic, err := parseTopic(topicArg)
	if err != nil {
		return err
	}
	ctx, cancel := a.signalContext(ctx)
	defer cancel()
	client, err := f.connect(ctx, a.credentials, a.Stderr)
	if err != nil {
		return err
	}
	if f.subscription == "" && a.awaitTopic(ctx, f, topic) {
		f.from = "earliest" // every message was published after the command started
	}
	if ctx.Err() != nil {
		closeWithTimeout(client.Close)
		return nil
	}
	in, err := f.open(client, topic)
	if err != nil {
		closeWithTimeout(client.Close)
		return exit.New(exit.Failure, "cannot subscribe", topic, withAdvice(err))
	}
	defer closeWithTimeout(in.close, client.Close)
	if tty.IsTerminal(a.Stderr) {
		fmt.Fprintf(a.Stderr, "reading %s; use wayside top to see which topics have messages\n", topic)
	}
	return f.receive(ctx, in, topic, a.Stdout)
}

// topicPollInterval is how often consume asks whether a missing topic has been created.
const topicPollInterval = 500 * time.Millisecond

// awaitTopic blocks while a persistent topic does not exist, because a reader would create it.
// It reports whether it had to wait. Refusals are left for the reader to report.
func (a *App) awaitTopic(ctx context.Context, f *consumeFlags, topic string) (waited bool) {
	for strings.HasPrefix(topic, "persistent://") && ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, operationTimeout)
		missing, err := uplink.TopicMissing(attempt, f.url, a.credentials.PulsarAuth(), topic)
		cancel()
		if !missing && (err == nil || !waited) { // keep waiting across a broker restart
			break
		}
		if !waited {
			fmt.Fprintf(a.Stderr, "topic %s does not exist yet; waiting for it (press Ctrl-C to stop)\n", tty.Escape(topic))
		}
		waited = true
		sleep(ctx, topicPollInterval)
	}
	return waited
}

// receive acknowledges each message after printing it, so that a message that could not be printed
// is redelivered.
func (f *consumeFlags) receive(ctx context.Context, in *source, topic string, w io.Writer) error {
	for n := 0; f.count == 0 || n < f.count; n++ {
		message, err := in.next(ctx)
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if err != nil {
			return exit.New(exit.Failure, "cannot receive", topic, err.Error())
		}
		if err := f.print(w, message); err != nil {
			return exit.New(exit.Failure, "cannot write", "standard output", err.Error())
		}
		if err := in.ack(message); err != nil {
			return exit.New(exit.Failure, "cannot acknowledge", topic, err.Error())
		}
	}
	return nil
}

// jsonMessage is the --json form of a message. A payload that is not valid UTF-8 is stored in
// Base64.
type jsonMessage struct {
	ID          string            `json:"id"`
	Topic       string            `json:"topic"`
	Key         string            `json:"key,omitempty"`
	Properties  map[string]string `json:"properties,omitempty"`
	Published   string            `json:"published"`
	Event       string            `json:"event,omitempty"`
	Producer    string            `json:"producer"`
	Redelivered uint32            `json:"redelivered,omitempty"`
	Payload     *string           `json:"payload,omitempty"`
	Base64      []byte            `json:"payload_base64,omitempty"`
}

func (f *consumeFlags) print(w io.Writer, message pulsar.Message) error {
	if !f.asJSON {
		if !tty.IsTerminal(w) { // a pipe or file gets the exact bytes
			w = tty.Unescaped(w)
		}
		prefix := ""
		if f.keys && message.Key() != "" {
			prefix = tty.Escape(message.Key()) + " "
		}
		_, err := fmt.Fprintf(w, "%s%s\n", prefix, message.Payload())
		return err
	}
	id := message.ID()
	p := jsonMessage{
		ID: fmt.Sprintf("%d:%d", id.LedgerID(), id.EntryID()), Topic: message.Topic(), Key: message.Key(), Properties: message.Properties(),
		Published: message.PublishTime().UTC().Format(time.RFC3339Nano), Producer: message.ProducerName(), Redelivered: message.RedeliveryCount(),
	}
	if id.BatchIdx() >= 0 && id.BatchSize() > 0 {
		p.ID += fmt.Sprintf(":%d", id.BatchIdx())
	}
	if t := message.EventTime(); t.UnixMilli() > 0 {
		p.Event = t.UTC().Format(time.RFC3339Nano)
	}
	if payload := string(message.Payload()); utf8.ValidString(payload) {
		p.Payload = &payload
	} else {
		p.Base64 = message.Payload()
	}
	line, err := json.Marshal(p)
	if err != nil {
		return fmt.Errorf("encode message %s: %w", p.ID, err)
	}
	_, err = fmt.Fprintf(w, "%s\n", line)
	return err
}
