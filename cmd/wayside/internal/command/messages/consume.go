package messages

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/frontend/mqtt"
)

type consumeFlags struct {
	clientFlags
	subscription     string
	subscriptionType string
	count            int
	from, since      string
	filters          []string
	asJSON           bool
	keys             bool
	topics           bool // print each message's topic
}

// ConsumeCommand returns wayside consume.
func ConsumeCommand(env *command.Env) *cobra.Command {
	f := &consumeFlags{}
	c := &cobra.Command{
		Use:   "consume TOPIC|PATTERN|FILTER...",
		Short: "Print the messages of topics",
		Long: "In a PATTERN such as 'plant/line-1/temp*', a * matches any text in the topic's name, also of topics that are created later.\n\n" +
			"A FILTER is an MQTT topic filter with + or # as a level, such as 'kitchen/#'; pass one without wildcards with --mqtt. " +
			"It selects messages by their key, which for an MQTT message is its MQTT topic name. " +
			"Filters apply to all topics on the command line, or else to the topic mqtt. " +
			"If mqtt.topic or mqtt.mappings store the messages elsewhere, name that topic too.\n\n" +
			"With -s, consume uses a durable subscription and acknowledges each message after printing it. " +
			"Without -s, it uses a reader, which creates nothing and waits if a topic does not exist yet. " +
			"On a terminal, control characters are escaped, and a message's key precedes its payload.",
		Example: "  wayside consume temperature humidity --since 5m\n  wayside consume temperature -s display --from earliest -n 10 --json\n" +
			"  wayside consume 'plant/line-1/*'\n  wayside consume 'tele/+/SENSOR' --mqtt kitchen/temperature",
	}
	f.add(c)
	flags := c.Flags()
	flags.StringVarP(&f.subscription, "subscription", "s", "", "use the durable subscription `NAME`")
	flags.StringVarP(&f.subscriptionType, "type", "t", "exclusive", "subscription `TYPE`: exclusive, shared, failover or key_shared")
	flags.IntVarP(&f.count, "count", "n", 0, "exit after `COUNT` messages")
	flags.StringVar(&f.from, "from", "latest", "initial position of a reader or a new subscription: earliest or latest")
	flags.StringVar(&f.since, "since", "", "start with the stored messages that were published since `TIME`, such as 5m or 2026-03-01T08:00")
	flags.StringArrayVar(&f.filters, "mqtt", nil, "select messages with the MQTT topic `FILTER` (repeatable)")
	flags.BoolVar(&f.keys, "keys", false,
		"print a message's key, and its topic if there are several, before its payload (default: only on a terminal)")
	flags.BoolVar(&f.asJSON, "json", false, "print each message and its metadata as a line of JSON")
	c.RunE = func(c *cobra.Command, args []string) error {
		o, err := f.options(c, args)
		if err != nil {
			return err
		}
		if !c.Flags().Changed("keys") {
			f.keys = tty.IsTerminal(env.Stdout)
		}
		f.topics = f.keys && o.several()
		return consume(c.Context(), env, f, o)
	}
	return c
}

// options validates the flags and arguments.
func (f *consumeFlags) options(c *cobra.Command, args []string) (o tailOptions, err error) {
	types := map[string]pulsar.SubscriptionType{
		"exclusive": pulsar.Exclusive, "shared": pulsar.Shared, "failover": pulsar.Failover, "key_shared": pulsar.KeyShared,
	}
	o = tailOptions{URL: f.url, Subscription: f.subscription, Type: types[f.subscriptionType], Earliest: f.from == "earliest", Count: f.count}
	typeErr := command.OneOf("-t", f.subscriptionType, "exclusive", "shared", "failover", "key_shared")
	if err := cmp.Or(typeErr, command.OneOf("--from", f.from, "earliest", "latest")); err != nil {
		return o, err
	}
	if o.selection, err = parseSelection(args, f.filters); err != nil {
		return o, err
	}
	since, validSince := command.ParseTime(f.since, time.Now())
	o.Since = since
	switch {
	case len(args)+len(f.filters) == 0:
		return o, command.UsageError(c, "missing TOPIC", "")
	case c.Flags().Changed("type") && f.subscription == "":
		return o, command.Invalid("-t "+f.subscriptionType, "requires -s")
	case f.count < 0:
		return o, command.Invalid("-n", "must not be negative")
	case c.Flags().Changed("since") && !validSince:
		return o, command.Invalid("--since "+f.since, "expected "+command.TimeSyntax)
	case validSince && c.Flags().Changed("from"):
		return o, command.Invalid("--since and --from", "specify only one")
	case validSince && f.subscription != "":
		return o, command.Invalid("--since and -s", "to move a subscription, use wayside subscriptions reset")
	case len(o.Filters) > 0 && f.subscription != "":
		return o, command.Invalid("-s with an MQTT topic filter", "a subscription receives every message of its topic; omit -s or the filter")
	}
	return o, nil
}

// parseSelection sorts arguments into topics, patterns and MQTT topic filters.
func parseSelection(args, filters []string) (s selection, err error) {
	for _, arg := range args {
		name, err := command.ParseTopic(arg)
		switch {
		case isFilter(arg):
			filters = append(filters, arg)
		case err == nil:
			s.add(name)
		case strings.Contains(arg, "*"):
			return s, exit.New(exit.Usage, "invalid pattern", arg,
				"a * may appear only in the last part of TOPIC or TENANT/NAMESPACE/TOPIC; the wildcards of MQTT are + and #")
		case strings.Contains(arg, "/") && !strings.Contains(arg, "://"):
			return s, exit.New(exit.Usage, "invalid topic", arg, "expected TOPIC or TENANT/NAMESPACE/TOPIC; for an MQTT topic, use --mqtt "+arg)
		default:
			return s, err
		}
	}
	for _, filter := range filters {
		if err := s.addFilter(filter); err != nil {
			return s, err
		}
	}
	if len(s.Topics)+len(s.Patterns) == 0 {
		s.add(mqtt.DefaultOptions().Topic)
	}
	return s, nil
}

func consume(ctx context.Context, env *command.Env, f *consumeFlags, o tailOptions) error {
	ctx, cancel := env.SignalContext(ctx)
	defer cancel()
	client, err := f.connect(ctx, env)
	if err != nil {
		return err
	}
	if tty.IsTerminal(env.Stderr) {
		var names []string
		for _, name := range slices.Concat(o.Topics, o.Patterns) {
			names = append(names, name.String())
		}
		fmt.Fprintf(env.Stderr, "reading %s; use wayside topics list to see which topics have messages\n", tty.Escape(strings.Join(names, ", ")))
	}
	o.Auth, o.Notices = env.Credentials.PulsarAuth(), env.Stderr
	o.Handle = func(m pulsar.Message) error { return f.print(env.Stdout, m) }
	closeSources, err := tail(ctx, client, o)
	closeWithTimeout(closeSources, client.Close)
	return err
}

// JSON is a message in the output of consume --json. A payload that is not valid UTF-8 is in Base64.
type JSON struct {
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
		if f.topics {
			prefix = tty.Escape(command.ShortName(message.Topic())) + " "
		}
		if f.keys && message.Key() != "" {
			prefix += tty.Escape(message.Key()) + " "
		}
		_, err := fmt.Fprintf(w, "%s%s\n", prefix, message.Payload())
		return err
	}
	id := message.ID()
	p := JSON{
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
	return json.NewEncoder(w).Encode(p)
}
