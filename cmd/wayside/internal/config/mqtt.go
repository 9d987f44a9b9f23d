package config

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"wayside/edge"
	"wayside/edge/frontend/mqtt"
	"wayside/edge/frontend/mqtt/filter"
	"wayside/edge/units"
	"wayside/uplink"
)

// Bounds on the values of the mqtt section.
const (
	maxQoS0SyncInterval = time.Minute
	maxSessions         = 1_000_000
	minMQTTQuota        = 64 << 10
)

// MQTT is the mqtt section. It has no effect without an MQTT listener.
type MQTT struct {
	Topic            string // for messages that no mapping matches
	Mappings         []Mapping
	QoS0SyncInterval time.Duration
	Sessions         int64
	SessionExpiry    time.Duration
	QueueQuota       int64 // 0: half of storage.quota
	RetainedQuota    int64
	ACLFile          string
	WSOrigins        []string
}

// Mapping is one entry of mqtt.mappings.
type Mapping struct {
	Filter    string
	Topic     string
	StoreQoS0 bool
}

func mqttFields() []field[*Config] {
	return []field[*Config]{
		bind("mqtt.topic", stringType("a topic", checkMQTTLog), func(c *Config) *string { return &c.MQTT.Topic }),
		{path: "mqtt.mappings", tags: []string{"!!seq"}, expected: "a list of mappings", decodeList: readMappings},
		bind("mqtt.qos0_sync_interval", durationType(0, maxQoS0SyncInterval), func(c *Config) *time.Duration { return &c.MQTT.QoS0SyncInterval }),
		bind("mqtt.sessions", intType(1, maxSessions), func(c *Config) *int64 { return &c.MQTT.Sessions }),
		bind("mqtt.session_expiry", durationType(time.Second, maxAge), func(c *Config) *time.Duration { return &c.MQTT.SessionExpiry }),
		bind("mqtt.queue_quota", sizeType(minMQTTQuota, maxDisk, true), func(c *Config) *int64 { return &c.MQTT.QueueQuota }),
		bind("mqtt.retained_quota", sizeType(minMQTTQuota, maxDisk, false), func(c *Config) *int64 { return &c.MQTT.RetainedQuota }),
		fileField("mqtt.acl_file", func(c *Config) *string { return &c.MQTT.ACLFile }),
		originsField("mqtt.ws_origins", func(c *Config) *[]string { return &c.MQTT.WSOrigins }),
	}
}

// mappingFields lists the settings of one mapping.
func mappingFields() []field[*Mapping] {
	return []field[*Mapping]{
		bind("filter", stringType("an MQTT topic filter", checkMappingFilter), func(m *Mapping) *string { return &m.Filter }),
		bind("topic", stringType("a topic", checkMQTTLog), func(m *Mapping) *string { return &m.Topic }),
		bind("store_qos0", boolType(), func(m *Mapping) *bool { return &m.StoreQoS0 }),
	}
}

// checkMQTTLog accepts the name of a topic that can store MQTT messages in one order.
func checkMQTTLog(s string) error {
	name, err := edge.ParseTopicName(s)
	switch {
	case err != nil:
		return err
	case !name.IsPersistent():
		return fmt.Errorf("%q is not persistent, but MQTT messages are acknowledged only after they are stored", s)
	case name.LikePartition():
		return fmt.Errorf("%q is named like a partition, but MQTT needs a non-partitioned topic", s)
	}
	return nil
}

func checkMappingFilter(s string) error {
	if strings.HasPrefix(s, "$share/") {
		return fmt.Errorf("%q is a shared subscription; give only its topic filter", s)
	}
	if err := filter.ValidateFilter(s); err != nil {
		return fmt.Errorf("%q is not an MQTT topic filter: %w", s, err)
	}
	if mqtt.IsReserved(s) {
		return fmt.Errorf("%q never applies, because clients cannot publish there", s)
	}
	return nil
}

// readMappings reads mqtt.mappings.
func readMappings(d *decoder, to *Config, n *yaml.Node, path string) {
	to.MQTT.Mappings = nil
	if len(n.Content) > mqtt.MaxMappings {
		d.report(n, path, "%d mappings exceed the maximum of %d", len(n.Content), mqtt.MaxMappings)
		return
	}
	for i, item := range n.Content {
		m, prefix := Mapping{StoreQoS0: true}, fmt.Sprintf("%s[%d]", path, i)
		before := len(d.errs)
		readGroup(d, &m, item, prefix+".", "", mappingFields())
		if len(d.errs) == before {
			d.checkMapping(item, prefix, m, to.MQTT.Mappings)
		}
		d.origins[prefix] = d.position(item)
		to.MQTT.Mappings = append(to.MQTT.Mappings, m)
	}
}

func (d *decoder) checkMapping(n *yaml.Node, path string, m Mapping, earlier []Mapping) {
	switch {
	case m.Filter == "":
		d.report(n, path, "missing filter, which selects the MQTT topics")
		return
	case m.Topic == "":
		d.report(n, path, "missing topic, which stores the messages")
		return
	}
	for _, e := range earlier {
		if e.Filter != "" && filter.Covers(e.Filter, m.Filter) {
			d.report(n, path, "never applies, because the earlier filter %q matches every topic of %q; put the more specific filter first", e.Filter, m.Filter)
			return
		}
	}
}

// fitRetainedQuota lowers the default of mqtt.retained_quota to a quarter of a small storage.quota.
func (l *Loaded) fitRetainedQuota() {
	if _, isSet := l.origins["mqtt.retained_quota"]; !isSet {
		l.MQTT.RetainedQuota = min(l.MQTT.RetainedQuota, l.Storage.Quota/4)
	}
}

// checkMQTT checks the mqtt section against the other sections.
func (l *Loaded) checkMQTT(report func(path, format string, args ...any)) {
	if l.MQTT.ACLFile != "" && !l.Auth.Enabled {
		report("mqtt.acl_file", "requires auth.enabled: true")
	}
	if !l.MQTTEnabled() {
		return
	}
	routes := UplinkOptions(&l.Config, cmp.Or(l.Edge.ID, "edge"))
	for _, name := range l.MQTTTopics() {
		if uplink.Reserves(routes, name) {
			report(l.MQTTTopicKey(name), "%s is reserved for dead letters or gap records; choose another topic", name)
		}
	}
	for _, q := range []struct {
		path  string
		bytes int64
	}{{"mqtt.queue_quota", l.MQTT.QueueQuota}, {"mqtt.retained_quota", l.MQTT.RetainedQuota}} {
		if q.bytes > l.Storage.Quota {
			report(q.path, "%s exceeds storage.quota (%s)", units.FormatSize(q.bytes), units.FormatSize(l.Storage.Quota))
		}
	}
}

// MQTTEnabled reports whether an MQTT listener is configured.
func (c *Config) MQTTEnabled() bool {
	return c.Listen.MQTT+c.Listen.MQTTTLS+c.Listen.MQTTWS+c.Listen.MQTTWSS != ""
}

// MQTTTopics returns the distinct topics that store MQTT messages, or nil if MQTT is off.
func (c *Config) MQTTTopics() []edge.TopicName {
	if !c.MQTTEnabled() {
		return nil
	}
	o := MQTTOptions(c)
	return o.Topics()
}

// MQTTTopicKey returns the path of the first key that names one of the MQTTTopics.
func (c *Config) MQTTTopicKey(name edge.TopicName) string {
	for i, m := range MQTTOptions(c).Mappings {
		if m.Topic == name {
			return fmt.Sprintf("mqtt.mappings[%d].topic", i)
		}
	}
	return "mqtt.topic"
}

// MQTTOptions converts a validated configuration to MQTT options. The caller sets the logger, the
// version, the authenticator and the ACL.
func MQTTOptions(c *Config) mqtt.Options {
	o := mqtt.DefaultOptions()
	o.Topic, _ = edge.ParseTopicName(c.MQTT.Topic) // validated by checkMQTTLog
	for _, m := range c.MQTT.Mappings {
		topic, _ := edge.ParseTopicName(m.Topic)
		o.Mappings = append(o.Mappings, mqtt.Mapping{Filter: m.Filter, Topic: topic, StoreQoS0: m.StoreQoS0})
	}
	o.QoS0SyncInterval = c.MQTT.QoS0SyncInterval
	o.Sessions, o.SessionExpiry = int(c.MQTT.Sessions), c.MQTT.SessionExpiry
	o.QueueQuota, o.RetainedQuota = cmp.Or(c.MQTT.QueueQuota, c.Storage.Quota/2), c.MQTT.RetainedQuota
	o.MaxMessageSize = int(c.Limits.MessageSize)
	return o
}
