package kafka

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/component"
	"wayside/edge/frontend/kafka/api"
	"wayside/edge/setting"
	"wayside/edge/topic"
	"wayside/edge/units"
)

// Component attaches a [Server] to the daemon. Its methods implement [component.Component].
type Component struct {
	component.Base
	address, addressTLS string
	opts                Options

	env    *component.Env
	groups component.Subscriptions
	server *Server // nil if Kafka is off
}

// NewComponent returns the component with its default configuration, in which Kafka is off.
func NewComponent() *Component {
	return &Component{
		opts:   DefaultOptions(),
		groups: component.Subscriptions{Prefix: api.SubscriptionPrefix, Owns: topic.HasBookmark},
	}
}

func (c *Component) Name() string  { return "kafka" }
func (c *Component) enabled() bool { return c.address+c.addressTLS != "" }

func (c *Component) Keys() []setting.Key {
	o := &c.opts

	return []setting.Key{
		{Path: "listen.kafka", Value: setting.Address(&c.address),
			Listener: &setting.Listener{Flag: "--kafka", Purpose: "listen for Kafka clients", Port: 9092},
			Help: `Address for Kafka clients, usually ":9092". Without auth.enabled, keep it on loopback or a trusted
			network. Empty disables the listener. See docs/guides/kafka.md.`},
		{Path: "listen.kafka_tls", Value: setting.Address(&c.addressTLS), Listener: &setting.Listener{TLS: true},
			Help: `Address for Kafka clients with TLS, usually ":9093". Empty disables the listener.`},
		{Path: "kafka.namespace", Value: setting.Text(&o.Namespace, "TENANT/NAMESPACE", setting.CheckNamespace),
			Help: `The namespace of the topics that Kafka clients name, as tenant/namespace. It is created at startup.
			Kafka clients reach the topics of other namespaces as tenant/namespace/topic, but cannot list them.`},
		{Path: "kafka.advertised", Value: setting.Text(&o.Advertised, "a host or HOST:PORT", checkAdvertised),
			Help: `The HOST or HOST:PORT to which Kafka clients are directed after their first connection. Set it
			behind NAT or a container's port mapping. The host and the port default to those on which the broker
			accepted the connection. You cannot give a port if both listen.kafka and listen.kafka_tls are set.`},
		{Path: "kafka.group_expiry", Value: setting.Duration(&o.GroupExpiry, 0, setting.MaxAge),
			Help: `Time after which a Kafka consumer group loses its offset on a topic that it no longer reads, which releases
			its backlog. 0s: never.`},
	}
}

func checkAdvertised(s string) error {
	if err := setting.CheckNoUserInfo(s); err != nil {
		return err
	}

	if strings.ContainsAny(s, " /,") {
		return fmt.Errorf("%q is neither a host nor HOST:PORT; give one address, without a scheme", s)
	}

	_, _, err := ParseAdvertised(s)

	return err
}

func (c *Component) Validate(_ *component.Site, problems *setting.Problems) {
	_, port, _ := ParseAdvertised(c.opts.Advertised) // validated by checkAdvertised
	if port != 0 && c.address != "" && c.addressTLS != "" {
		problems.Add("kafka.advertised", "port %d cannot stand for both listen.kafka and listen.kafka_tls; "+
			"give only the host, or disable one listener", port)
	}
}

// Check examines where clients are directed, how they send passwords, and whether an abandoned group can
// fill the quota permanently.
func (c *Component) Check(site *component.Site, checker component.Checker) {
	if !c.enabled() {
		return
	}

	checker.Advertised("kafka.advertised", c.opts.Advertised,
		"correct kafka.advertised, or leave it empty so that clients get the local address of their connection")
	if site.AuthEnabled && c.address != "" {
		checker.Note("SASL PLAIN sends passwords and tokens unencrypted on listen.kafka",
			"use listen.kafka_tls on a network that you do not trust")
	}

	if c.opts.GroupExpiry == 0 {
		checker.Note("consumer groups never expire, so the backlog of an abandoned one can fill storage.quota",
			"set kafka.group_expiry, or delete unused groups")
	}
}

func (c *Component) Open(env *component.Env) (hooks component.Hooks, _ error) {
	c.env = env
	if c.enabled() {
		hooks.Namespaces = []string{c.opts.Namespace}
	}

	hooks.DescribeHolder = func(h broker.Holder) string {
		group, ok := strings.CutPrefix(h.Name, api.SubscriptionPrefix)
		if !ok {
			return ""
		}

		remedy := "start its consumer, or run " + component.DeleteCommand(h, false)
		if c.server != nil && c.server.groups.hasMembers(group) {
			remedy = "make its members read that topic, or run " + component.DeleteCommand(h, true)
		}

		return component.DescribeBacklog(h, fmt.Sprintf("Kafka group %q", group), remedy)
	}

	return hooks, nil
}

// Start serves the listeners. Without one, it suspends the groups of earlier runs.
func (c *Component) Start(env *component.Env) error {
	if err := c.groups.Switch(env.Broker, c.suspends); err != nil {
		env.Log.Warn("failed to suspend or resume some Kafka groups; the next start tries again", "err", err)
	}

	if !c.enabled() {
		return nil
	}

	o := c.opts
	o.Options = env.ListenerOptions(c.Name())
	o.DeletedUsers = env.DeletedUsers
	o.MaxMessageSize = env.MaxMessageSize
	c.server = New(env.Broker, o)
	env.Serve(c.server.Serve, env.Endpoint("listen.kafka"), env.Endpoint("listen.kafka_tls"))

	return nil
}

// suspends decides whether the groups' subscriptions on a topic are suspended in this run.
func (c *Component) suspends(name edge.TopicName, suspended bool) bool {
	switch namespace := name.NamespaceName(); {
	case !c.enabled():
		return true
	case namespace == c.opts.Namespace:
		return false
	case namespace == c.env.Previous("kafka.namespace"):
		return true
	}

	wasOn := c.env.Previous("listen.kafka")+c.env.Previous("listen.kafka_tls") != ""

	return suspended && wasOn
}

func (c *Component) Close(ctx context.Context) error {
	if c.server == nil {
		return nil
	}

	return component.CloseClients(ctx, c.env.Log, c.server.Close)
}

func (c *Component) Effects(e *component.Edit, next component.Component) error {
	if !e.Changes("listen.kafka kafka.") {
		return nil
	}

	var all, suspended int
	// Start reports unreadable cursors.
	_ = c.groups.Each(c.env.Broker, func(_ edge.TopicName, _ string, isSuspended bool) {
		all++
		if isSuspended {
			suspended++
		}
	})
	on := next.(*Component).enabled()
	o := &next.(*Component).opts
	e.Note("listen.kafka", !on && all > suspended,
		"Kafka is off: its groups keep their offsets and backlog in %s, and collect nothing new",
		units.Count(all-suspended, "subscription"))
	e.Note("listen.kafka", on && suspended > 0,
		"Kafka groups get their backlog, and then those later messages that are still stored")
	e.Note("kafka.namespace", on && all > 0, "Kafka clients now name the topics of %s; on the former topics, "+
		"groups keep their offsets and backlog, and collect nothing new until they commit there", o.Namespace)

	note := e.Note
	if c.server != nil && c.server.groups.hasLagIdleFor(o.GroupExpiry) {
		note = e.NoteLoss
	}

	note("kafka.group_expiry", on && all > 0 && o.GroupExpiry > 0,
		"Kafka groups lose their offsets on the topics that they have not read for %s",
		units.FormatDuration(o.GroupExpiry))

	return nil
}

func (c *Component) Status() any {
	if c.server == nil {
		return nil
	}

	return c.server.Status()
}

// Health code kafka_group_idle (Clients and rules, info): A [Kafka group](docs/guides/kafka.md#consumer-groups) has no
// members and holds a backlog. A warning while a quota or the disk is full or nearly full. With the Kafka listener
// off, groups keep their backlog but collect nothing new.
// Action: Start its consumer, or delete the group. With the listener off, set `listen.kafka` or run `wayside
// subscriptions delete`.

func (c *Component) Problems(coreProblems edge.Problems) (problems edge.Problems) {
	if c.server != nil {
		return append(c.server.Problems(), statusProblems(new(c.server.Status()), coreProblems)...)
	}

	if kept := c.groups.DescribeSuspended(c.env.Broker, "set listen.kafka", false); kept != "" {
		problems.Add("kafka_group_idle", edge.SeverityInfo, "the Kafka listener is off, but its groups %s", kept)
	}

	return problems
}

func (c *Component) Metrics() any {
	if c.server == nil {
		return (*api.Status)(nil)
	}

	return c.server.Status()
}

// Health code kafka_batches_dropped (Losses, warning): Record batches with `acks=0` were refused, and their Kafka
// producer was not told.

// Health code kafka_not_delivered (Losses, warning): Kafka consumers
// [skipped](docs/guides/kafka.md#records-and-messages) chunked or encrypted messages, or a group lost its unread
// records after `kafka.group_expiry`.

// statusProblems returns the problems that st shows. A group without members is usual between
// two runs of its consumer, so it is a warning only while others report a lack of space.
func statusProblems(st *api.Status, others edge.Problems) (problems edge.Problems) {
	idle := slices.DeleteFunc(slices.Clone(st.Groups), func(g api.Group) bool {
		return len(g.Members) > 0 || g.Lag() == 0
	})
	if len(idle) > 0 {
		g := slices.MaxFunc(idle, func(a, b api.Group) int { return cmp.Compare(a.Lag(), b.Lag()) })
		severity := edge.SeverityInfo
		more := ""
		if slices.ContainsFunc(others, component.LacksSpace) {
			severity = edge.SeverityWarning
		}

		if len(idle) > 1 {
			more = fmt.Sprintf(", the largest of %d such groups", len(idle))
		}

		problems.Add("kafka_group_idle", severity,
			"Kafka group %q has no members and holds a backlog of %s%s",
			g.Name, units.Count(g.Lag(), "record"), more).
			Advise("start its consumer or delete the group; see wayside kafka groups")
	}

	problems.AddLoss("kafka_batches_dropped", edge.SeverityWarning, st.DroppedBatches, "Kafka write",
		"refused and lost, because a producer with acks=0 does not retry its batch; the log has the reasons; use acks=all")
	problems.AddLoss("kafka_not_delivered/skipped", edge.SeverityWarning, st.SkippedEntries, "message",
		"skipped for Kafka consumers, which cannot read chunked or encrypted messages; read those with a Pulsar client")
	problems.AddLoss("kafka_not_delivered/expired", edge.SeverityWarning, st.ExpiredMessages, "unread record",
		"no longer kept for a Kafka group that did not read their topic for kafka.group_expiry; the log names both")

	return problems
}
