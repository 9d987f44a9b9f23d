package route

import (
	"errors"
	"fmt"
	"strings"

	"wayside/edge"
)

// Forward says which messages of a topic go to the cloud.
type Forward string

// What goes.
const (
	ForwardStored       Forward = "stored"       // everything that is stored
	ForwardAcknowledged Forward = "acknowledged" // what Route.By has acknowledged, in order: a hole waits
)

// Compression is how the client compresses what it sends.
type Compression string

// The kinds. Zstd takes about 3.3 MB of memory for each topic that is sending.
const (
	CompressionNone Compression = "none"
	CompressionLZ4  Compression = "lz4"
	CompressionZstd Compression = "zstd"
)

// Order says in which order a topic's messages go after an outage.
type Order string

// The orders.
const (
	OrderFIFO      Order = "fifo"       // all in order
	OrderLiveFirst Order = "live-first" // new ones at once, what waited behind them on a lane of its own; each lane in order
)

// Provenance says which properties are added to each message.
type Provenance string

// What is added. All names begin with "wayside".
const (
	ProvenanceNone Provenance = "none"
	ProvenanceID   Provenance = "id"   // wayside: birth id of the topic and index of the message; with lanes live-first wayside.lane too
	ProvenanceFull Provenance = "full" // also device, topic, entry, publish time, producer and its sequence
)

// Route says what of the local topics goes where. The zero value of all but From is
// usable.
type Route struct {
	// Name names the route's cursors: a route of another name begins at the earliest
	// message. Default: From, with . for / and "any" for *.
	Name string
	// From is a topic or a pattern: topic, tenant/namespace/topic or the full name, with
	// * for one or more characters within a part. All partitions of a topic match.
	From string
	// To is the cloud topic, with {edge}, {tenant}, {namespace}, {topic}, and {1}, {2} …
	// for what the stars captured. Default: {tenant}/{namespace}/{topic}.
	To string
	// Forward is stored by default; acknowledged wants By, a subscription.
	Forward      Forward
	Subscription string
	// Order is fifo by default.
	Order Order
	// Compression is none by default.
	Compression Compression
	// Provenance is id by default.
	Provenance Provenance
	// MixOrderingKeys lets messages of different ordering keys share a batch, which is
	// better for the link. Consumers of the cloud with a Key_Shared subscription then
	// see a key's messages with whoever gets the batch.
	MixOrderingKeys bool
	// DeadLetterTopic is the local topic for messages that the cloud will never take, written as
	// To. Default: {tenant}/{namespace}/wayside.dlq.
	DeadLetterTopic string
	// ApplyTTL lets the local time to live, and quotas by age, drop what waits for the cloud.
	ApplyTTL bool
	// RateLimit is in bytes per second over all of the route's topics, measured before
	// compression; 0 for none. That of the uplink holds besides.
	RateLimit int64
}

const (
	SubscriptionPrefix     = "wayside.uplink."
	DeadLetterSubscription = "wayside.dlq"
	defaultTarget          = "{tenant}/{namespace}/{topic}"
	defaultDeadLetterTopic = "{tenant}/{namespace}/wayside.dlq"
)

// Rule is a Route that was checked.
type Rule struct {
	Route
	pattern            Pattern
	target, deadLetter template
	deadLetterGlob     string // matches every dead-letter topic of the route
}

// UplinkSubscription is the name of the reserved subscription on each of its topics.
func (r *Rule) UplinkSubscription() string { return SubscriptionPrefix + r.Name }

func parseRoute(r Route) (*Rule, error) {
	c := &Rule{Route: r}
	c.setDefaults()
	if err := c.parse(); err != nil {
		return nil, fmt.Errorf("route %s: %w", c.Name, err)
	}
	return c, nil
}

func (r *Rule) setDefaults() {
	set := func(s *string, value string) {
		if *s == "" {
			*s = value
		}
	}
	set(&r.Name, strings.NewReplacer("/", ".", "*", "any").Replace(strings.TrimPrefix(r.From, edge.Persistent+"://")))
	set(&r.To, defaultTarget)
	set(&r.DeadLetterTopic, defaultDeadLetterTopic)
	set((*string)(&r.Forward), string(ForwardStored))
	set((*string)(&r.Compression), string(CompressionNone))
	set((*string)(&r.Provenance), string(ProvenanceID))
	set((*string)(&r.Order), string(OrderFIFO))
}

// maxRouteName keeps names of subscriptions within what the core takes.
const maxRouteName = 256

func (r *Rule) parse() (err error) {
	switch {
	case r.From == "":
		return fmt.Errorf("from is missing: the topic or pattern to forward")
	case r.RateLimit < 0:
		return fmt.Errorf("rate limit: %d is below zero", r.RateLimit)
	case len(r.Name) > maxRouteName || strings.ContainsAny(r.Name, "/ \t\n"):
		return fmt.Errorf("name: at most %d characters, no blank and no slash", maxRouteName)
	}
	if r.pattern, err = ParsePattern(r.From); err != nil {
		return fmt.Errorf("from: %w", err)
	}
	if r.target, err = parseTemplate(r.To, r.pattern.stars); err != nil {
		return fmt.Errorf("to: %w", err)
	}
	if r.deadLetter, err = parseTemplate(r.DeadLetterTopic, r.pattern.stars); err != nil {
		return fmt.Errorf("dead_letter_topic: %w", err)
	}
	return r.validateEnums()
}

func (r *Rule) validateEnums() error {
	switch r.Forward {
	case ForwardStored:
		if r.Subscription != "" {
			return fmt.Errorf("subscription goes with forward: acknowledged only")
		}
	case ForwardAcknowledged:
		if r.Subscription == "" {
			return fmt.Errorf("subscription is missing: the local one whose acknowledgements count")
		}
		if strings.HasPrefix(r.Subscription, SubscriptionPrefix) {
			return fmt.Errorf("subscription: %s is an uplink's own subscription", r.Subscription)
		}
	default:
		return fmt.Errorf("forward: %q is neither stored nor acknowledged", r.Forward)
	}
	switch r.Compression {
	case CompressionNone, CompressionLZ4, CompressionZstd:
	default:
		return fmt.Errorf("compression: %q is none of none, lz4, zstd", r.Compression)
	}
	if r.Order != OrderFIFO && r.Order != OrderLiveFirst {
		return fmt.Errorf("order: %q is neither fifo nor live-first", r.Order)
	}
	switch r.Provenance {
	case ProvenanceNone, ProvenanceID, ProvenanceFull:
	default:
		return fmt.Errorf("provenance: %q is none of none, id, full", r.Provenance)
	}
	return nil
}

// Start says where a downlink begins in a cloud topic that it has no subscription on.
type Start string

// The beginnings.
const (
	StartLatest   Start = "latest"   // with what is published from then on
	StartEarliest Start = "earliest" // with the oldest message that the cloud still has
)

// Downlink says which cloud topic comes down where. The zero value of all but From is
// usable.
type Downlink struct {
	// From is a cloud topic: topic, tenant/namespace/topic or the full name. Patterns are
	// not possible. All partitions of a topic come.
	From string
	// To is the local topic, with {edge}, {tenant}, {namespace} and {topic}. Default:
	// {tenant}/{namespace}/{topic}.
	To string
	// Subscription is the durable one in the cloud, with {edge}. Default: wayside.{edge}.
	Subscription string
	// Start is latest by default.
	Start Start
}

const defaultSubscription = "wayside.{edge}"

// DownlinkRule is a Downlink that was checked.
type DownlinkRule struct {
	Downlink
	Source, Target, DeadLetterTopic edge.TopicName
}

func parseDownlink(d Downlink, edgeID string) (*DownlinkRule, error) {
	c := &DownlinkRule{Downlink: d}
	if err := c.parse(edgeID); err != nil {
		return nil, fmt.Errorf("downlink %s: %w", d.From, err)
	}
	return c, nil
}

func (d *DownlinkRule) parse(edgeID string) error {
	switch {
	case d.From == "":
		return errors.New("from is missing: the cloud topic that is to come down")
	case strings.Contains(d.From, "*"):
		return fmt.Errorf("from: %q: one topic, no pattern", d.From)
	}
	from, err := ParsePattern(d.From)
	if err != nil {
		return fmt.Errorf("from: %w", err)
	}
	if d.Source, err = edge.ParseTopicName(from.tenant + "/" + from.namespace + "/" + from.local); err != nil {
		return fmt.Errorf("from: %w", err)
	}
	if d.To == "" {
		d.To = defaultTarget
	}
	to, err := parseTemplate(d.To, 0)
	if err == nil {
		base, _ := d.Source.Partition()
		d.Target, err = to.expand(edgeID, base, nil)
	}
	if err != nil {
		return fmt.Errorf("to: %w", err)
	}
	if _, i := d.Target.Partition(); i >= 0 {
		return fmt.Errorf("to: %q names a partition, name the topic", d.To)
	}
	if d.DeadLetterTopic, err = edge.ParseTopicName(d.Target.NamespaceName() + "/" + DeadLetterSubscription); err != nil {
		return fmt.Errorf("to: %w", err)
	}
	if d.Subscription == "" {
		d.Subscription = defaultSubscription
	}
	d.Subscription = strings.ReplaceAll(d.Subscription, "{edge}", edgeID)
	if len(d.Subscription) > maxRouteName || strings.ContainsAny(d.Subscription, "{}/ \t\n") {
		return fmt.Errorf("subscription: at most %d characters, no blank, no slash, and no placeholder but {edge}", maxRouteName)
	}
	switch d.Start {
	case "":
		d.Start = StartLatest
	case StartLatest, StartEarliest:
	default:
		return fmt.Errorf("start: %q is neither earliest nor latest", d.Start)
	}
	return nil
}

// addDownlinks checks them one by one and against the routes.
func (t *Table) addDownlinks(all []Downlink, home bool) error {
	var errs []error
	seen := map[string]bool{}
	for _, d := range all {
		c, err := parseDownlink(d, t.edgeID)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		key := c.Source.String() + " " + c.Subscription
		if seen[key] {
			errs = append(errs, fmt.Errorf("downlink %s: there are two with subscription %s, which gives each message to one of them", d.From, c.Subscription))
		}
		seen[key] = true
		if home && c.Source == c.Target {
			errs = append(errs, fmt.Errorf("downlink %s: comes from this very broker and goes to the same topic: a loop", d.From))
		}
		t.Downlinks = append(t.Downlinks, c)
	}
	for _, d := range t.Downlinks {
		errs = append(errs, t.downlinkLoops(d)...)
	}
	return errors.Join(errs...)
}

// downlinkLoops finds routes that would send up again to where a downlink takes it from.
func (t *Table) downlinkLoops(d *DownlinkRule) (errs []error) {
	base, _ := d.Source.Partition()
	for _, r := range t.Match(d.Target) {
		if to, _, err := t.Resolve(r, d.Target); err == nil && to == base {
			errs = append(errs, fmt.Errorf("downlink %s: goes to %s, which route %s sends to %s again: a loop", d.From, d.Target, r.Name, base))
		}
	}
	return errs
}
