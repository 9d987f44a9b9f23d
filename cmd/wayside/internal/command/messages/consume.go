package messages

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/pattern/filter"
)

type consumeFlags struct {
	ClientFlags
	subscription     string
	subscriptionType string
	count            int
	from, since      string
	filters          []string
	names            []command.Name // the arguments and filters
	asJSON           bool
	keys             bool
	topics           bool // print each message's topic
}

// ConsumeCommand returns wayside consume.
func ConsumeCommand(env *command.Env) *cobra.Command {
	f := &consumeFlags{}
	c := &cobra.Command{
		Use:     "consume TOPIC...",
		Aliases: []string{"sub"},
		Short:   "Print the messages of topics or MQTT names (also: sub)",
		Long: command.NameHelp +
			"\n\nAn MQTT name or filter selects messages by their message key. To read MQTT messages in the cloud, " +
			"give both the cloud topic and the filter. A * in the last part of a topic matches any text, also in " +
			"topics that are created later. If each gateway of a fleet has its own topics, the shared name reads " +
			"them all.\n\n" +
			"With -s, consume uses a durable subscription and acknowledges each message after printing it. " +
			"Without -s, it creates nothing, and waits if a topic does not exist yet. On a terminal, control " +
			"characters are escaped.",
		Example: "  wayside consume 'home/#'\n  wayside consume temperature 'plant/line-1/*' --since 5m\n" +
			"  wayside consume acme/plant/pump-7 '#' --from earliest --url pulsar+ssl://pulsar.example.com:6651 --token-file cloud.token",
	}
	f.Add(env, c)
	flags := c.Flags()
	flags.StringVarP(&f.subscription, "subscription", "s", "", "use the durable subscription `NAME`")
	flags.StringVarP(&f.subscriptionType, "type", "t", "exclusive",
		"subscription `TYPE`: exclusive, shared, failover or key_shared")
	flags.IntVarP(&f.count, "count", "n", 0, "exit after `COUNT` messages")
	flags.StringVar(&f.from, "from", "latest", "initial position of a reader or a new subscription: earliest or latest")
	flags.StringVar(&f.since, "since", "",
		"start with the stored messages that were published since `TIME`, such as 5m or 2026-03-01T08:00")
	flags.StringArrayVar(&f.filters, "mqtt", nil, "the same as the argument mqtt:`FILTER` (repeatable)")
	flags.BoolVar(&f.keys, "keys", false,
		"print the message key or MQTT name, and the topic if there are several (default: on a terminal, and with + or #)")
	flags.BoolVar(&f.asJSON, "json", false, "print each message and its metadata as a line of JSON")
	c.RunE = func(c *cobra.Command, args []string) error {
		o, err := f.options(c, args)
		if err != nil {
			return err
		}

		if !c.Flags().Changed("keys") {
			f.keys = tty.IsTerminal(env.Stdout) ||
				slices.ContainsFunc(f.names, func(n command.Name) bool { return filter.HasWildcard(n.MQTT) })
		}

		return consume(c.Context(), env, f, o)
	}

	return c
}

// options validates the flags and arguments.
func (f *consumeFlags) options(c *cobra.Command, args []string) (o tailOptions, err error) {
	types := map[string]pulsar.SubscriptionType{
		"exclusive":  pulsar.Exclusive,
		"shared":     pulsar.Shared,
		"failover":   pulsar.Failover,
		"key_shared": pulsar.KeyShared,
	}
	o = tailOptions{
		URL:          f.url,
		Subscription: f.subscription,
		Type:         types[f.subscriptionType],
		Earliest:     f.from == "earliest",
		Count:        f.count,
	}
	typeErr := command.OneOf("-t", f.subscriptionType, "exclusive", "shared", "failover", "key_shared")
	if typeErr != nil && (f.subscription == "" || len(args) == 0) { // mosquitto_sub names the topic with -t
		typeErr = command.Invalid("-t "+f.subscriptionType,
			"-t is the subscription type; for a topic, run "+
				edge.ShellLine("wayside", c.CalledAs(), f.subscriptionType))
	}

	if err := cmp.Or(typeErr, command.OneOf("--from", f.from, "earliest", "latest")); err != nil {
		return o, err
	}

	for _, text := range f.filters {
		args = append(args, command.MQTTPrefix+text)
	}

	for _, arg := range args {
		name, err := command.ParseName(arg)
		if err != nil {
			return o, err
		}

		f.names = append(f.names, name)
	}

	since, validSince := command.ParseTime(f.since, time.Now())
	o.Since = since
	switch {
	case len(args) == 0:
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
	case f.subscription != "" && slices.ContainsFunc(f.names, func(n command.Name) bool { return !n.IsTopic() }):
		return o, subscriptionWithFilter()
	}

	return o, nil
}

// resolveSelection sorts the names into topics, patterns and MQTT filters. If no topic is named, it selects those that
// store the messages of the filters.
func (f *consumeFlags) resolveSelection(ctx context.Context, env *command.Env) (s selection, err error) {
	var storedIn []edge.TopicName
	hasTopic := func() bool { return len(s.Topics)+len(s.Patterns) > 0 }
	// Topics come first, because filters need no lookup if there is one.
	for _, canBeTopic := range []bool{true, false} {
		for _, name := range f.names {
			if name.IsTopic() != canBeTopic {
				continue
			}

			if canBeTopic || !hasTopic() {
				if name, err = f.resolve(ctx, env, name); err != nil {
					return s, err
				}
			}

			if name.IsTopic() {
				s.add(name.Topic)
			} else {
				s.Filters = append(s.Filters, name.MQTT)
				storedIn = append(storedIn, name.StoredIn...)
			}
		}
	}

	f.topics = f.keys && s.several()
	if !hasTopic() {
		s.Topics = storedIn
	}

	if len(s.Filters) > 0 && f.subscription != "" {
		return s, subscriptionWithFilter()
	}

	return s, nil
}

func subscriptionWithFilter() error {
	return command.Invalid("-s with an MQTT name or filter",
		"a subscription receives every message of its topic; omit -s, or name only topics")
}

func consume(ctx context.Context, env *command.Env, f *consumeFlags, o tailOptions) error {
	ctx, cancel := env.SignalContext(ctx)
	defer cancel()

	client, err := f.connect(ctx, env)
	if err != nil {
		return err
	}

	if o.selection, err = f.resolveSelection(ctx, env); err != nil {
		closeWithTimeout(client.Close)
		return err
	}

	switch topics := command.ShortNames(slices.Concat(o.Topics, o.Patterns)); {
	case !tty.IsTerminal(env.Stderr):
	case len(o.Filters) > 0:
		env.Note("reading the MQTT names %s in %s; press Ctrl-C to stop", strings.Join(o.Filters, ", "), topics)
	default:
		env.Note("reading the topic %s; use wayside topics list to see which topics have messages", topics)
	}

	if f.unstored {
		env.Note(
			"store_qos0: false applies to some of these names; to see their QoS 0 messages, use wayside trace or an MQTT client")
	}

	o.Auth = env.Credentials.PulsarAuth()
	o.Notices = env.Stderr
	o.Handle = f.printer(env.Stdout)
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

// printer returns a function for tailOptions.Handle that writes each message to w.
func (f *consumeFlags) printer(w io.Writer) func(m pulsar.Message, gateway string) error {
	if f.asJSON {
		return func(m pulsar.Message, gateway string) error { return printJSON(w, m, gateway) }
	}

	if !tty.IsTerminal(w) { // a pipe or file gets the exact bytes
		w = tty.Unescaped(w)
	}

	var line []byte

	return func(m pulsar.Message, _ string) error {
		line = f.appendLine(line[:0], m)
		_, err := w.Write(line)

		return err
	}
}

func (f *consumeFlags) appendLine(line []byte, message pulsar.Message) []byte {
	if f.topics {
		line = append(line, tty.Escape(command.ShortName(message.Topic()))+" "...)
	}

	if f.keys && message.Key() != "" {
		line = append(line, tty.Escape(message.Key())+" "...)
	}

	return append(append(line, message.Payload()...), '\n')
}

// printJSON writes a message. gateway is its sender if the topic tells that, and otherwise "".
func printJSON(w io.Writer, message pulsar.Message, gateway string) error {
	id := message.ID()
	p := JSON{
		ID:          fmt.Sprintf("%d:%d", id.LedgerID(), id.EntryID()),
		Topic:       message.Topic(),
		Key:         message.Key(),
		Properties:  message.Properties(),
		Published:   message.PublishTime().UTC().Format(time.RFC3339Nano),
		Producer:    message.ProducerName(),
		Redelivered: message.RedeliveryCount(),
	}
	if gateway != "" {
		p.Properties = map[string]string{}
		maps.Copy(p.Properties, message.Properties())
		p.Properties["wayside.edge"] = gateway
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
