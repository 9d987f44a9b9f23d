package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	kafkaapi "wayside/edge/frontend/kafka/api"
	"wayside/edge/frontend/mqtt"
	"wayside/edge/topic"
	"wayside/edge/units"
)

// settingsKey is the store value with the configuration that was last in effect, without its secrets.
const settingsKey = "cmd/settings"

// saveSettings stores the configuration in effect if it has changed, for reportEdits at the next start.
func (s *server) saveSettings() {
	settings := s.Settings()
	settings.DeleteSecrets()
	value, _ := json.Marshal(settings) // strings cannot fail
	stored, err := host.LoadValue(s.store, settingsKey)
	if stored != string(value) {
		err = host.StoreValue(s.store, settingsKey, string(value))
	}
	if err != nil {
		s.log.Info("failed to save the configuration; the next start may report its changes again", "err", err)
	}
}

// reportEdits logs how the configuration differs from that of the last run, and what that does to stored
// state. It runs before the components apply it.
func (s *server) reportEdits() error {
	var old config.Settings
	if stored, err := host.LoadValue(s.store, settingsKey); err != nil || json.Unmarshal([]byte(stored), &old) != nil {
		old = nil // the directory is new, or from a build that did not store them
	}
	delete(old, "storage.path") // the directory was moved with its state
	s.lastSettings = old
	effects, err := s.effects(old, &s.Config)
	if err != nil {
		return err
	}
	s.logEdit(old.Changes(s.Settings()), effects)
	return nil
}

func (s *server) logEdit(changes, effects []string) {
	for _, change := range changes {
		s.log.Info("configuration changed", "change", change)
	}
	for _, effect := range effects {
		s.log.Info("configuration affects stored state", "effect", effect)
	}
}

// edit is a change from the settings old to a configuration, and the sentences about its effects.
type edit struct {
	*config.Config
	old     config.Settings
	keys    []string // those that differ
	effects []string
}

// note adds a sentence if applies is set and the edit changes a key that starts with one of the
// space-separated prefixes.
func (e *edit) note(prefixes string, applies bool, format string, args ...any) {
	for prefix := range strings.FieldsSeq(prefixes) {
		if applies && slices.ContainsFunc(e.keys, func(key string) bool { return strings.HasPrefix(key, prefix) }) {
			e.effects = append(e.effects, fmt.Sprintf(format, args...))
			return
		}
	}
}

// lowers reports whether a key had a larger size than it has now.
func (e *edit) lowers(key string, now int64) bool {
	old, err := units.ParseSize(strings.Join(e.old[key], ""))
	return err == nil && now < old
}

// effects returns sentences about what c does to the stored state that the settings old have left, or an
// error if c must be refused. It changes nothing, and reads no configuration from s.
func (s *server) effects(old config.Settings, c *config.Config) ([]string, error) {
	e, st := &edit{Config: c, old: old, keys: old.ChangedKeys(c.Settings())}, s.store.Stats()
	e.note("storage.path", true, "no data moves to %s: unless you move %s there while the broker is stopped, its backlog of %s, "+
		"sessions and generated edge ID stay behind", c.Storage.Path, s.dataDir.Path, units.HumanBytes(st.BacklogBytes))
	if len(e.effects) > 0 { // the rest would describe another directory
		return e.effects, nil
	}
	if o := config.MQTTOptions(c); c.MQTTEnabled() {
		if err := o.CheckTopics(s.broker); err != nil {
			return nil, exit.New(exit.Usage, "invalid configuration", "mqtt", err.Error())
		}
	}
	ofRules, err := s.rules.Effects(c.Rules, s.broker.Names(""))
	if err != nil {
		return nil, err
	}
	ofUplink, err := s.uplinkEffects(c)
	if err != nil {
		return nil, err
	}
	e.effects = slices.Concat(ofUplink, ofRules)
	s.noteStoreEffects(e, &st)
	s.noteMQTTEffects(e, &st)
	s.noteKafkaEffects(e)
	return e.effects, nil
}

func (s *server) noteStoreEffects(e *edit, st *edge.StoreStats) {
	const limits = "storage.quota storage.file_limit storage.when_full"
	excess := "it is kept, and its producers are held or refused until it is below the limit"
	if e.Storage.WhenFull == "drop-oldest" {
		excess = "the largest backlogs lose their oldest messages, because storage.when_full is drop-oldest"
	}
	limit := min(e.Storage.Quota, e.FileLimit())
	e.note(limits, st.BacklogBytes > limit, "the backlog of %s exceeds the limit of %s: %s", units.HumanBytes(st.BacklogBytes), units.HumanBytes(limit), excess)
	e.note(limits, st.BacklogBytes <= limit && st.FileBytes > e.FileLimit(), "the files take %s and exceed the limit of %s: acknowledged messages are deleted to make room",
		units.HumanBytes(st.FileBytes), units.HumanBytes(e.FileLimit()))
	e.note("limits.message_size", e.lowers("limits.message_size", e.Limits.MessageSize) && st.BacklogBytes > 0, "stored messages above the new limit are still delivered and forwarded")
	e.note("limits.memory", e.lowers("limits.memory", e.Limits.Memory) && st.BacklogBytes > 0,
		"stored objects and messages are kept; routed topics that no longer fit into memory wait, and a compressed batch or chunked message that does not is dead-lettered")
	open := len(s.broker.Coordinator().All())
	e.note("topics.transactions", !e.Topics.Transactions && open > 0, "transactions that are still open are aborted (now %d), and committed ones are kept", open)
	e.note("auth.enabled", st.BacklogBytes > 0, "subscriptions and their backlog are kept, but clients get other roles: their producers start new deduplication sequences")

	type usage struct{ topics, backlog, acked int64 }
	byNamespace := map[string]usage{}
	for _, t := range s.broker.Summaries() {
		u := byNamespace[t.Name.NamespaceName()]
		byNamespace[t.Name.NamespaceName()] = usage{u.topics + 1, u.backlog + t.BacklogBytes, u.acked + t.Bytes - t.BacklogBytes}
	}
	old, now := e.old["namespaces"], e.Settings()["namespaces"]
	for _, item := range slices.Concat(old, now) {
		name, _, _ := strings.Cut(item, " ")
		if u, found := byNamespace[name]; found && slices.Contains(old, item) != slices.Contains(now, item) {
			delete(byNamespace, name)
			e.note("namespaces", true, "namespace %s keeps its %s; its new policies also apply to the stored backlog of %s and to %s of acknowledged messages",
				name, units.Count(u.topics, "topic"), units.HumanBytes(u.backlog), units.HumanBytes(u.acked))
		}
	}
}

func (s *server) noteKafkaEffects(e *edit) {
	if !slices.ContainsFunc(e.keys, func(key string) bool { return strings.Contains(key, "kafka") }) {
		return
	}
	var active, suspended int
	// The start reports unreadable cursors.
	_ = s.broker.EachCursor(context.Background(), kafkaapi.SubscriptionPrefix, func(_ edge.TopicName, _ string, c *edge.CursorState) {
		if topic.HasBookmark(c) && c.Suspended() {
			suspended++
		} else if topic.HasBookmark(c) {
			active++
		}
	})
	on := e.KafkaEnabled()
	e.note("listen.kafka", !on && active > 0, "Kafka is off: its groups keep their offsets and backlog in %s, and collect nothing new", units.Count(active, "subscription"))
	e.note("listen.kafka", on && suspended > 0, "Kafka groups get their backlog, and then those later messages that are still stored")
	e.note("kafka.namespace", on && active+suspended > 0,
		"Kafka clients now name the topics of %s; on the former topics, groups keep their offsets and backlog, and collect nothing new until they commit there", e.Kafka.Namespace)
	e.note("kafka.group_expiry", on && active+suspended > 0 && e.Kafka.GroupExpiry > 0,
		"Kafka groups that have had no member for %s are deleted with their offsets", units.FormatDuration(e.Kafka.GroupExpiry))
}

func (s *server) noteMQTTEffects(e *edit, st *edge.StoreStats) {
	all := s.store.Summaries()
	i := slices.IndexFunc(all, func(t edge.TopicSummary) bool { return t.Name.IsTable() && t.Name.Local == mqtt.RetainedTable })
	if i < 0 { // MQTT has never run
		return
	}
	on, queued, quota := e.MQTTEnabled(), units.HumanBytes(st.QueueBytes), config.MQTTOptions(e.Config).QueueQuota
	e.note("listen.mqtt", !on, "MQTT is off: its retained messages and its sessions with %s of queued messages are kept, and collect nothing new", queued)
	e.note("mqtt.topic mqtt.mappings", on, "stored MQTT messages stay in their topics, and only new ones follow the new mappings; sessions, queues and retained messages are kept")
	e.note("mqtt.topic mqtt.mappings", on && e.Auth.Enabled && e.MQTT.ACLFile == "", "MQTT sessions end with their queues if their role has no permission on any of the new topics")
	e.note("mqtt.acl_file auth.", on && e.Auth.Enabled, "MQTT sessions end with their queues if their user is gone or their role has no grant")
	e.note("mqtt.queue_quota storage.quota listen.mqtt", on && st.QueueBytes > quota,
		"the MQTT queues hold %s and exceed their quota of %s: the largest lose their oldest messages", queued, units.HumanBytes(quota))
	e.note("mqtt.retained_quota storage.quota", on && all[i].Bytes > e.MQTT.RetainedQuota, "retained MQTT messages are kept, but no new ones are retained above mqtt.retained_quota")
	e.note("mqtt.session_expiry", on, "MQTT sessions that have been absent for more than %s end with their queues", units.FormatDuration(e.MQTT.SessionExpiry))
}
