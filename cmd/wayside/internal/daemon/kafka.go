package daemon

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/kafka"
	kafkaapi "wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/listener"
	"wayside/edge/topic"
	"wayside/edge/units"
)

// startKafka serves the Kafka listeners. Without a listener, it suspends the groups of earlier runs.
func (s *server) startKafka() error {
	if err := s.switchKafkaGroups(); err != nil {
		s.log.Warn("failed to suspend or resume some Kafka groups; the next start tries again", "err", err)
	}
	if !s.KafkaEnabled() {
		return nil
	}
	o := config.KafkaOptions(&s.Config)
	o.Options, o.UserDeleted = s.listenerOptions(clients.Kafka), s.inbound.UserDeleted
	server, err := kafka.New(s.broker, o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start the Kafka listener", s.dataDir.Path, err.Error())
	}
	s.kafkaServer.Store(server)
	stop := func(ctx context.Context) error { return s.closeClients(ctx, server.Close) }
	s.serveEndpoints("Kafka", server.Serve, stop, listener.Endpoint{Listener: s.listeners.kafka}, s.secure(s.listeners.kafkaTLS))
	return nil
}

// switchKafkaGroups suspends the groups' subscriptions and fills s.keptGroups if the listener is off, and
// resumes them when it is turned on. It does the same for those in a former and in the current
// kafka.namespace. It loads only the topics that it changes.
func (s *server) switchKafkaGroups() error {
	ctx, on, kept := context.Background(), s.KafkaEnabled(), map[edge.TopicName]string{}
	last := func(key string) string { return strings.Trim(strings.Join(s.lastSettings[key], ""), `"`) }
	wasOff := last("listen.kafka")+last("listen.kafka_tls") == ""
	var changeErr error
	err := s.broker.EachCursor(ctx, kafkaapi.SubscriptionPrefix, func(name edge.TopicName, subscription string, c *edge.CursorState) {
		if !topic.HasBookmark(c) { // no group has committed an offset on it
			return
		}
		if !on {
			kept[name] = subscription
		}
		change, suspend := (*topic.SubscriptionSet).Suspend, c.Suspended() && !wasOff
		if namespace := name.NamespaceName(); !on || namespace == s.Kafka.Namespace {
			suspend = !on
		} else if namespace == last("kafka.namespace") {
			suspend = true
		}
		if !suspend {
			change = (*topic.SubscriptionSet).Resume
		}
		if c.Suspended() != suspend {
			t, err := s.broker.Open(ctx, name, false)
			if err == nil {
				err = change(t.Subscriptions(), ctx, subscription)
			}
			changeErr = cmp.Or(changeErr, err)
		}
	})
	s.keptGroups.mu.Lock()
	defer s.keptGroups.mu.Unlock()
	s.keptGroups.byTopic = kept
	return cmp.Or(err, changeErr)
}

// keptGroups tracks the subscriptions of Kafka groups while the listener is off. They are kept,
// because one start without --kafka must not lose the groups' offsets and unread messages.
type keptGroups struct {
	mu      sync.Mutex
	byTopic map[edge.TopicName]string // one such subscription of each topic that has any
}

// groupSubscription returns the first subscription of a Kafka group on t, or "" if there is none.
func groupSubscription(t *topic.Topic) string {
	for _, name := range t.Subscriptions().Names() {
		if strings.HasPrefix(name, kafkaapi.SubscriptionPrefix) {
			return name
		}
	}
	return ""
}

// problems reports the subscriptions that remain. It loads no topic: deleting a subscription does.
func (k *keptGroups) problems(b *broker.Broker) (l edge.Problems) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.byTopic) == 0 {
		return nil
	}
	for _, t := range b.OpenTopics() {
		if k.byTopic[t.Name()] != "" {
			k.byTopic[t.Name()] = groupSubscription(t)
		}
	}
	maps.DeleteFunc(k.byTopic, func(name edge.TopicName, subscription string) bool { return subscription == "" || !b.Exists(name) })
	if len(k.byTopic) > 0 {
		first := slices.MinFunc(slices.Collect(maps.Keys(k.byTopic)), edge.TopicName.Compare)
		l.Add("kafka_groups_kept", edge.SeverityInfo, "the Kafka listener is off, but its groups keep their backlog on %s and collect nothing new, including subscription %q of %s; "+
			"set listen.kafka, or run wayside subscriptions delete", units.Count(len(k.byTopic), "topic"), k.byTopic[first], first)
	}
	return l
}

// kafkaStatus returns nil if Kafka is off.
func (s *server) kafkaStatus() *kafkaapi.Status {
	if server := s.kafkaServer.Load(); server != nil {
		return new(server.Status())
	}
	return nil
}

// kafkaProblems returns the health problems of the Kafka front end, given those of the broker.
func (s *server) kafkaProblems(ofBroker edge.Problems) edge.Problems {
	server := s.kafkaServer.Load()
	if server == nil {
		return s.keptGroups.problems(s.broker)
	}
	return append(server.Problems(), kafkaStatusProblems(new(server.Status()), ofBroker)...)
}

// spaceCodes are the conditions in which a backlog holds producers, or soon will.
var spaceCodes = []string{"quota_nearly_full", "quota_exceeded", "backlog_quota_exceeded", "disk_nearly_full", "disk_full"}

// kafkaStatusProblems returns the problems that st shows. A group without members is usual between
// two runs of its consumer, so it is a warning only while others report a lack of space.
func kafkaStatusProblems(st *kafkaapi.Status, others edge.Problems) (l edge.Problems) {
	idle := slices.DeleteFunc(slices.Clone(st.Groups), func(g kafkaapi.Group) bool { return len(g.Members) > 0 || g.Lag() == 0 })
	if len(idle) > 0 {
		g := slices.MaxFunc(idle, func(a, b kafkaapi.Group) int { return cmp.Compare(a.Lag(), b.Lag()) })
		severity, more := edge.SeverityInfo, ""
		if slices.ContainsFunc(others, func(p edge.Problem) bool { return slices.Contains(spaceCodes, p.Code) }) {
			severity = edge.SeverityWarning
		}
		if len(idle) > 1 {
			more = fmt.Sprintf(", the largest of %d such groups", len(idle))
		}
		l.Add("kafka_group_idle", severity, "Kafka group %q has no members and holds a backlog of %s%s; start its consumer or delete the group; see wayside clients groups",
			g.Name, units.Count(g.Lag(), "record"), more)
	}
	l.AddIncident("kafka_batches_dropped", edge.SeverityWarning, st.DroppedBatches, "Kafka write",
		"refused and lost, because a producer with acks=0 does not retry its batch; the log has the reasons; use acks=all")
	l.AddIncident("kafka_entries_skipped", edge.SeverityWarning, st.SkippedEntries, "message",
		"skipped for Kafka consumers, which cannot read chunked or encrypted messages; read those with a Pulsar client")
	l.AddIncident("kafka_group_expired", edge.SeverityWarning, st.ExpiredMessages, "unread record",
		"no longer kept for a Kafka group that had no members for kafka.group_expiry; the log names the group")
	return l
}
