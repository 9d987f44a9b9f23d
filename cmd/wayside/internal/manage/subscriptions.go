package manage

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/clients"
	kafkaapi "wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/mqtt"
	rulesapi "wayside/edge/rules/api"
	"wayside/edge/units"
	"wayside/uplink/api"
)

// Subscription describes a subscription on one topic or partition.
type Subscription struct {
	Topic   string `json:"topic"`
	Name    string `json:"name"`
	Type    string `json:"type"`            // "None" before the first consumer
	Durable bool   `json:"durable"`         // false for a reader
	Owner   string `json:"owner,omitempty"` // the part of the broker that uses a system subscription
	State   string `json:"state"`           // ok, no consumer, stuck, abandoned or system
	Reason  string `json:"reason,omitempty"`

	Backlog      int64      `json:"backlog"` // messages
	BacklogBytes int64      `json:"backlogBytes"`
	Delayed      int64      `json:"delayed"`          // entries in the backlog that are not due yet
	Unacked      int64      `json:"unacked"`          // messages delivered but not acknowledged
	RateOut      float64    `json:"rateOut"`          // messages per second
	Oldest       time.Time  `json:"oldest,omitzero"`  // publish time of the first message in the backlog
	LastAck      time.Time  `json:"lastAck,omitzero"` // zero if there was none since the topic was loaded
	Paused       string     `json:"paused,omitempty"` // why the broker sends no new messages
	Consumers    []Consumer `json:"consumers"`

	topic        edge.TopicName
	kafkaMembers int // how many of Consumers are members of a Kafka group
}

// Consumer is a connected consumer, or a member of a Kafka group.
type Consumer struct {
	Name      string    `json:"name"`
	Address   string    `json:"address"`
	Library   string    `json:"library"`
	Permits   int64     `json:"permits"`
	Unacked   int64     `json:"unacked"`
	Connected time.Time `json:"connected,omitzero"` // zero for a member of a Kafka group
}

// The owners of system subscriptions.
const (
	ownerUplink      = "uplink"
	ownerDeadLetters = "dead letters"
	ownerMQTT        = "MQTT"
	ownerRules       = "rules"
	ownerCompaction  = "compaction"
)

// systemOwner returns the owner of a system subscription and explains it. For a client's
// subscription, both are empty.
func systemOwner(subscription string) (owner, explanation string) {
	// The name of a subscription does not follow a renamed route or rule.
	if strings.HasPrefix(subscription, api.SubscriptionPrefix) {
		return ownerUplink, "it holds the messages that a route has yet to forward to the cloud; to discard them, " +
			"remove the route from uplink.routes, reload, and run the wayside uplink routes delete command that wayside status shows"
	}
	if strings.HasPrefix(subscription, rulesapi.SubscriptionPrefix) {
		return ownerRules, "it holds the input and the state of a rule; it ends when you remove the rule from the configuration and reload"
	}
	switch subscription {
	case api.DeadLetterSubscription:
		return ownerDeadLetters, "it retains dead letters; use wayside uplink dlq retry or drop"
	case mqtt.Subscription:
		return ownerMQTT, "the MQTT listener uses it to deliver messages to MQTT subscribers; to discard the queue of one, use wayside mqtt delete"
	case edge.CompactionSubscription:
		return ownerCompaction, "it marks how far the topic is compacted"
	}
	return "", ""
}

func newSubscription(topic edge.TopicName, name string, p pulsarSubscription) Subscription {
	s := Subscription{
		Topic: topic.String(), Name: name, Type: p.Type, Durable: p.Durable, Backlog: p.MsgBacklog, BacklogBytes: p.BacklogSize,
		Delayed: p.MsgDelayed, RateOut: p.MsgRateOut, Paused: p.WaysidePaused, Consumers: []Consumer{}, topic: topic,
		Oldest: fromMillis(p.EarliestMsgPublishTimeInBacklog), LastAck: fromMillis(p.LastAckedTimestamp), Unacked: p.UnackedMessages,
	}
	s.Owner, _ = systemOwner(name)
	for _, c := range p.Consumers {
		s.Consumers = append(s.Consumers, Consumer{c.ConsumerName, strings.TrimPrefix(c.Address, "/"), c.ClientVersion, c.AvailablePermits, c.UnackedMessages, c.ConnectedSince})
	}
	return s
}

// notInCloud returns the number of messages that s holds for the cloud.
func (s *Subscription) notInCloud() int64 {
	if s.Owner == ownerUplink || s.Owner == ownerDeadLetters {
		return s.Backlog
	}
	return 0
}

// Thresholds are the times for which a backlog may wait without any acknowledgement.
type Thresholds struct {
	Stuck     time.Duration // while a consumer is connected
	Abandoned time.Duration // while none is
}

// DefaultThresholds returns 30 seconds and one day.
func DefaultThresholds() Thresholds {
	return Thresholds{Stuck: clients.StuckAfter, Abandoned: 24 * time.Hour}
}

// setStates adds the members of Kafka groups to subscriptions, and then classifies each.
func (b Broker) setStates(ctx context.Context, subscriptions []Subscription, limits Thresholds) error {
	if err := b.addKafkaMembers(ctx, subscriptions); err != nil {
		return err
	}
	for i := range subscriptions {
		subscriptions[i].classify(time.Now(), limits)
	}
	return nil
}

// classify sets State and Reason.
func (s *Subscription) classify(now time.Time, limits Thresholds) {
	progress := latest(s.LastAck, s.Oldest)
	if len(s.Consumers) > 0 { // a consumer that has just connected has had no time yet
		first := slices.MinFunc(s.Consumers, func(a, b Consumer) int { return a.Connected.Compare(b.Connected) })
		progress = latest(progress, first.Connected)
	}
	waiting, waited := s.Durable && s.Backlog > s.Delayed && !progress.IsZero(), now.Sub(progress)
	switch {
	case s.Owner != "":
		s.State = "system"
	case len(s.Consumers) == 0 && waiting && waited >= limits.Abandoned:
		s.State = "abandoned"
		s.Reason = fmt.Sprintf("it has no consumer, and nothing was acknowledged for %s; its backlog (%s) counts against storage.quota until you run wayside subscriptions delete",
			units.Seconds(waited.Seconds()), units.HumanBytes(s.BacklogBytes))
	case len(s.Consumers) == 0:
		s.State = "no consumer"
	case waiting && waited >= limits.Stuck:
		s.State = "stuck"
		s.Reason = fmt.Sprintf("nothing was acknowledged for %s; %s", units.Seconds(waited.Seconds()), s.stuckCause())
	default:
		s.State = "ok"
	}
}

func (s *Subscription) stuckCause() string {
	if s.kafkaMembers > 0 {
		return "check that the group's members read this topic and commit; see wayside clients groups " + strings.TrimPrefix(s.Name, kafkaapi.SubscriptionPrefix)
	}
	c := slices.MaxFunc(s.Consumers, func(a, b Consumer) int { return cmp.Compare(a.Unacked, b.Unacked) })
	consumer := fmt.Sprintf("consumer %s at %s", c.Name, c.Address)
	switch {
	case c.Unacked > 0:
		return fmt.Sprintf("%s received %s without acknowledging them", consumer, units.Count(c.Unacked, "message"))
	case s.Paused != "":
		return "delivery is paused: " + s.Paused
	case c.Permits <= 0:
		return consumer + " requests no more messages"
	}
	return "check that " + consumer + " acknowledges its messages"
}

// AllSubscriptions returns the subscriptions of the topics in a namespace, or of all topics if
// namespace is "". The broker loads each topic that has one.
func (b Broker) AllSubscriptions(ctx context.Context, namespace string, limits Thresholds) ([]Subscription, error) {
	rows, err := b.Topics(ctx, TopicQuery{Namespace: namespace})
	if err != nil {
		return nil, err
	}
	sum, err := b.sumStats(ctx, slices.DeleteFunc(rows, func(t console.TopicRow) bool { return t.Subscriptions == 0 }), limits)
	return sum.Subscriptions, err
}

// sumStats adds up the statistics of topics. It skips those that have been deleted.
func (b Broker) sumStats(ctx context.Context, topics []console.TopicRow, limits Thresholds) (*Topic, error) {
	sum := &Topic{Subscriptions: []Subscription{}}
	for i := range topics {
		name, err := edge.ParseTopicName(topics[i].Name)
		if err != nil {
			return sum, exit.New(exit.Unreachable, "invalid response", b.Client.URL, err.Error())
		}
		if err := b.addStats(ctx, sum, name); err != nil && !isNotFound(err) {
			return sum, failed(err, "read the statistics", ShortName(topics[i].Name))
		}
	}
	return sum, b.setStates(ctx, sum.Subscriptions, limits)
}

// PrintSubscriptions writes a table of subscriptions, followed by the reasons for their states.
func PrintSubscriptions(w io.Writer, subscriptions []Subscription) {
	if len(subscriptions) == 0 {
		fmt.Fprintln(w, "no subscriptions")
		return
	}
	rows := [][]string{{"TOPIC", "SUBSCRIPTION", "STATE", "BACKLOG", "CONSUMERS", "UNACKED", "LAST ACK"}}
	var notes []string
	for i := range subscriptions {
		s := &subscriptions[i]
		state := s.State
		switch {
		case s.Owner != "":
			state += " (" + s.Owner + ")"
		case s.Reason != "":
			state = strings.ToUpper(state)
			notes = append(notes, fmt.Sprintf("%s on %s is %s: %s", s.Name, ShortName(s.Topic), s.State, s.Reason))
		}
		rows = append(rows, []string{ShortName(s.Topic), s.Name, state, fmt.Sprint(s.Backlog), strconv.Itoa(len(s.Consumers)), fmt.Sprint(s.Unacked), Ago(s.LastAck)})
	}
	tty.Table(w, "", rows)
	for _, note := range notes {
		fmt.Fprintln(w, tty.Escape(note))
	}
}

// subscription returns a subscription on each partition that has it.
func (b Broker) subscription(ctx context.Context, topic edge.TopicName, name string) ([]Subscription, error) {
	t, err := b.Topic(ctx, topic, DefaultThresholds())
	if err != nil {
		return nil, err
	}
	var found []Subscription
	var known []string
	for _, s := range t.Subscriptions {
		if known = append(known, s.Name); s.Name == name {
			found = append(found, s)
		}
	}
	if found == nil {
		return nil, notFound("subscription", name, known, "see wayside subscriptions list "+ShortName(t.Name))
	}
	return found, nil
}

// DeleteSubscription deletes a subscription from a topic and all its partitions, and returns what
// was discarded. Without force, it refuses a system subscription and one with consumers or Kafka
// members. Even with force, the broker refuses a system subscription that is in use.
func (b Broker) DeleteSubscription(ctx context.Context, topic edge.TopicName, name string, force bool, confirm Confirm) (Loss, error) {
	found, err := b.subscription(ctx, topic, name)
	if err != nil {
		return Loss{}, err
	}
	var loss Loss
	for i := range found {
		loss.Messages += found[i].Backlog
		loss.NotInCloud += found[i].notInCloud()
		loss.Clients = max(loss.Clients, len(found[i].Consumers)-found[i].kafkaMembers) // a consumer connects to every partition
		loss.kafkaMembers = found[i].kafkaMembers
	}
	if owner, explanation := systemOwner(name); owner != "" && !force {
		if owner != ownerUplink && owner != ownerRules {
			explanation += "; if that feature is turned off, pass --force"
		}
		return Loss{}, exit.New(exit.Failure, "cannot delete system subscription", name, explanation)
	}
	if reason := loss.needsForce(); reason != "" && !force {
		return Loss{}, exit.New(exit.Failure, "cannot delete subscription", name, reason)
	}
	object := "subscription " + name + " of " + ShortName(topic.String())
	if err := confirm("delete "+object, loss.describe("Deleting "+object)...); err != nil {
		return Loss{}, err
	}
	err = b.Client.Request(ctx, http.MethodDelete, subscriptionPath(topic, name)+"?force="+strconv.FormatBool(force), nil, nil)
	return loss, failed(err, "delete subscription", name)
}
