package config

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"wayside/edge"
	"wayside/uplink"
)

// Bounds on configuration values.
const (
	maxEdgeID       = 128     // the ID is part of every producer name and many topic names
	minQuota        = 1 << 20 // one commit group
	minFileLimit    = 2 << 20 // the least with which the store opens
	maxDisk         = 1 << 50 // larger values are almost certainly a wrong unit
	maxFlashTBW     = 1 << 56
	minMessageSize  = 1 << 10
	maxMessageSize  = 64 << 20 // a message must fit in memory
	minMemory       = 16 << 20 // the idle process needs half of this
	maxMemory       = 1 << 40
	maxConnections  = 100_000          // limited by file descriptors
	maxPerRole      = 100_000          // the broker's topic limit
	maxPartitions   = 1_024            // the broker's partition limit
	maxCommitDelay  = 10 * time.Second // the clients' default send timeout is 30s
	minSegment      = 64 << 10         // creating a segment costs three fsyncs
	maxSegment      = 256 << 20        // the journal has at least two segments
	minBacklogCheck = 100 * time.Millisecond
	maxBacklogCheck = time.Hour
	maxDedupWindow  = 365 * 24 * time.Hour
	minBatchCount   = 10
	maxBatchCount   = 1_000 // the default of the official clients
	minBatchSize    = 8 << 10
	maxBatchSize    = 512 << 10 // two batches must cross a 256 kbit/s link within the keepalive timeout
	minInFlight     = 4         // a full batch is sent when the next starts, and a backlog lane gets a quarter of the window
	maxInFlight     = 32
	// Bytes of limits.memory required per byte and per message of the send window. The default
	// window fits in minMemory.
	memoryPerByte, memoryPerMessage = 80, 24 << 10
)

// field describes one configuration key of T. T is a pointer type, so that all instantiations share
// one copy of the generic code.
type field[T any] struct {
	path       string
	secret     bool // read only from the environment, never printed
	tags       []string
	expected   string
	set        func(T, string) error
	get        func(T) string
	decodeList func(r *decoder, to T, n *yaml.Node, path string) // replaces set for lists
}

// bind returns the field for a key path, given its value type and an accessor.
func bind[T, V any](path string, k valueType[V], f func(T) *V) field[T] {
	return field[T]{
		path: path, tags: k.tags, expected: k.expected,
		set: func(to T, s string) error {
			v, err := k.parse(s)
			if err == nil {
				*f(to) = v
			}
			return err
		},
		get: func(from T) string { return k.format(*f(from)) },
	}
}

// allFields returns all keys in display order.
func allFields() []field[*Config] {
	return slices.Concat(storageFields(), brokerFields(), schemaFields(), mqttFields(), kafkaFields(), []field[*Config]{
		{path: "rules", tags: []string{"!!seq"}, expected: "a list of rules", decodeList: readRules},
	}, uplinkFields(), []field[*Config]{
		bind("log.level", enumType("debug", "info", "warn", "error"), func(c *Config) *string { return &c.Log.Level }),
		bind("log.format", enumType("text", "json"), func(c *Config) *string { return &c.Log.Format }),
	})
}

func addressField(path string, field func(*Config) *string) field[*Config] {
	return bind(path, stringType("HOST:PORT or :PORT", checkAddressOrNone), field)
}

func fileField(path string, field func(*Config) *string) field[*Config] {
	return bind(path, stringType("a file path", anyString), field)
}

func originsField(path string, list func(*Config) *[]string) field[*Config] {
	return field[*Config]{
		path: path, tags: []string{"!!seq"}, expected: "a list of web origins",
		decodeList: func(d *decoder, to *Config, n *yaml.Node, path string) { *list(to) = readOrigins(d, n, path) },
		get: func(c *Config) string {
			var quoted []string // YAML reads a plain * as an alias
			for _, origin := range *list(c) {
				quoted = append(quoted, strconv.Quote(origin))
			}
			return "[" + strings.Join(quoted, ", ") + "]"
		},
	}
}

func storageFields() []field[*Config] {
	return []field[*Config]{
		bind("edge.id", stringType("a name", checkEdgeID), func(c *Config) *string { return &c.Edge.ID }),
		bind("storage.path", stringType("a directory path", checkPath), func(c *Config) *string { return &c.Storage.Path }),
		bind("storage.quota", sizeType(minQuota, maxDisk, false), func(c *Config) *int64 { return &c.Storage.Quota }),
		bind("storage.file_limit", sizeType(minFileLimit, maxDisk, true), func(c *Config) *int64 { return &c.Storage.FileLimit }),
		bind("storage.keep_acked", sizeType(0, maxDisk, true), func(c *Config) *int64 { return &c.Storage.KeepAcked }),
		bind("storage.when_full", enumType("hold", "fail", "drop-oldest"), func(c *Config) *string { return &c.Storage.WhenFull }),
		bind("storage.commit_delay", durationType(0, maxCommitDelay), func(c *Config) *time.Duration { return &c.Storage.CommitDelay }),
		bind("storage.segment_size", sizeType(minSegment, maxSegment, true), func(c *Config) *int64 { return &c.Storage.SegmentSize }),
		bind("storage.flash_tbw", sizeType(1<<30, maxFlashTBW, true), func(c *Config) *int64 { return &c.Storage.FlashTBW }),
	}
}

func brokerFields() []field[*Config] {
	return []field[*Config]{
		addressField("listen.pulsar", func(c *Config) *string { return &c.Listen.Pulsar }),
		addressField("listen.pulsar_tls", func(c *Config) *string { return &c.Listen.PulsarTLS }),
		addressField("listen.mqtt", func(c *Config) *string { return &c.Listen.MQTT }),
		addressField("listen.mqtt_tls", func(c *Config) *string { return &c.Listen.MQTTTLS }),
		addressField("listen.mqtt_ws", func(c *Config) *string { return &c.Listen.MQTTWS }),
		addressField("listen.mqtt_wss", func(c *Config) *string { return &c.Listen.MQTTWSS }),
		addressField("listen.kafka", func(c *Config) *string { return &c.Listen.Kafka }),
		addressField("listen.kafka_tls", func(c *Config) *string { return &c.Listen.KafkaTLS }),
		addressField("listen.admin", func(c *Config) *string { return &c.Listen.Admin }),
		addressField("listen.admin_tls", func(c *Config) *string { return &c.Listen.AdminTLS }),
		{path: "listen.admin_hosts", tags: []string{"!!seq"}, expected: "a list of host names", decodeList: readAdminHosts,
			get: func(c *Config) string { return "[" + strings.Join(c.Listen.AdminHosts, ", ") + "]" }},
		addressField("listen.http", func(c *Config) *string { return &c.Listen.HTTP }),
		addressField("listen.http_tls", func(c *Config) *string { return &c.Listen.HTTPTLS }),
		originsField("listen.http_origins", func(c *Config) *[]string { return &c.Listen.HTTPOrigins }),
		bind("listen.advertised", stringType("a host or a pulsar:// URL", checkAdvertised), func(c *Config) *string { return &c.Listen.Advertised }),
		fileField("tls.cert_file", func(c *Config) *string { return &c.TLS.CertFile }),
		fileField("tls.key_file", func(c *Config) *string { return &c.TLS.KeyFile }),
		fileField("tls.client_ca_file", func(c *Config) *string { return &c.TLS.ClientCAFile }),
		bind("auth.enabled", boolType(), func(c *Config) *bool { return &c.Auth.Enabled }),
		bind("auth.authenticate_metrics", boolType(), func(c *Config) *bool { return &c.Auth.Metrics }),
		bind("auth.anonymous_role", stringType("a name", anyString), func(c *Config) *string { return &c.Auth.Anonymous }),
		fileField("auth.token.secret_key_file", func(c *Config) *string { return &c.Auth.SecretKeyFile }),
		fileField("auth.token.public_key_file", func(c *Config) *string { return &c.Auth.PublicKeyFile }),
		fileField("auth.token.jwks_file", func(c *Config) *string { return &c.Auth.JWKSFile }),
		bind("auth.token.jwks_url", stringType("an https:// URL", checkJWKSURL), func(c *Config) *string { return &c.Auth.JWKSURL }),
		bind("auth.token.audience", stringType("a name", anyString), func(c *Config) *string { return &c.Auth.Audience }),
		bind("auth.token.issuer", stringType("a name", anyString), func(c *Config) *string { return &c.Auth.Issuer }),
		fileField("auth.basic.htpasswd_file", func(c *Config) *string { return &c.Auth.PasswordFile }),
		{path: "auth.superuser_roles", tags: []string{"!!seq"}, expected: "a list of roles", decodeList: readRoles,
			get: func(c *Config) string { return "[" + strings.Join(c.Auth.Superusers, ", ") + "]" }},
		bind("limits.message_size", sizeType(minMessageSize, maxMessageSize, false), func(c *Config) *int64 { return &c.Limits.MessageSize }),
		bind("limits.memory", sizeType(minMemory, maxMemory, false), func(c *Config) *int64 { return &c.Limits.Memory }),
		bind("limits.connections", intType(1, maxConnections), func(c *Config) *int64 { return &c.Limits.Connections }),
		bind("limits.connections_per_address", intType(1, maxConnections), func(c *Config) *int64 { return &c.Limits.PerAddress }),
		bind("limits.topics_per_role", intType(1, maxPerRole), func(c *Config) *int64 { return &c.Limits.RoleTopics }),
		bind("limits.subscriptions_per_role", intType(1, maxPerRole), func(c *Config) *int64 { return &c.Limits.RoleSubscriptions }),
		bind("topics.auto_create", boolType(), func(c *Config) *bool { return &c.Topics.AutoCreate }),
		bind("topics.auto_partitions", intType(0, maxPartitions), func(c *Config) *int64 { return &c.Topics.AutoPartitions }),
		bind("topics.auto_create_namespaces", boolType(), func(c *Config) *bool { return &c.Topics.AutoCreateNamespaces }),
		bind("topics.backlog_check_interval", durationType(minBacklogCheck, maxBacklogCheck), func(c *Config) *time.Duration { return &c.Topics.BacklogCheckInterval }),
		bind("topics.deduplication", boolType(), func(c *Config) *bool { return &c.Topics.Deduplication }),
		bind("topics.transactions", boolType(), func(c *Config) *bool { return &c.Topics.Transactions }),
		bind("topics.delayed_delivery", enumType("absolute", "relative"), func(c *Config) *string { return &c.Topics.DelayedDelivery }),
		bind("topics.ignore_unsupported_policies", boolType(), func(c *Config) *bool { return &c.Topics.IgnoreUnsupportedPolicies }),
		{path: "namespaces", tags: []string{"!!map"}, expected: "a mapping of TENANT/NAMESPACE to policies", decodeList: readNamespaces},
	}
}

func schemaFields() []field[*Config] {
	return []field[*Config]{
		bind("schemas.compatibility", enumType(edge.SchemaStrategyNames()...), func(c *Config) *string { return &c.Schemas.Compatibility }),
		bind("schemas.auto_update", boolType(), func(c *Config) *bool { return &c.Schemas.AutoUpdate }),
		bind("schemas.required", boolType(), func(c *Config) *bool { return &c.Schemas.Required }),
	}
}

func uplinkFields() []field[*Config] {
	return slices.Concat([]field[*Config]{
		bind("uplink.url", stringType("a pulsar:// or pulsar+ssl:// URL", checkUplinkURL), func(c *Config) *string { return &c.Uplink.URL }),
	}, uplinkAuthFields(), []field[*Config]{
		fileField("uplink.tls.ca_file", func(c *Config) *string { return &c.Uplink.CAFile }),
		bind("uplink.tls.server_name", stringType("a host name", checkHost), func(c *Config) *string { return &c.Uplink.ServerName }),
		bind("uplink.proxy.url", stringType("an http:// URL", checkProxyURL), func(c *Config) *string { return &c.Uplink.ProxyURL }),
		fileField("uplink.proxy.credentials_file", func(c *Config) *string { return &c.Uplink.ProxyCredentialsFile }),
		bind("uplink.rate_limit", sizeType(1<<10, maxDisk, true), func(c *Config) *int64 { return &c.Uplink.RateLimit }),
		bind("uplink.batch.messages", intType(minBatchCount, maxBatchCount), func(c *Config) *int64 { return &c.Uplink.BatchCount }),
		bind("uplink.batch.size", sizeType(minBatchSize, maxBatchSize, false), func(c *Config) *int64 { return &c.Uplink.BatchSize }),
		bind("uplink.batch.in_flight", intType(minInFlight, maxInFlight), func(c *Config) *int64 { return &c.Uplink.InFlight }),
		bind("uplink.dedup_window", durationType(time.Minute, maxDedupWindow), func(c *Config) *time.Duration { return &c.Uplink.DedupWindow }),
		bind("uplink.data_cap.monthly", sizeType(uplink.MinDataCap, maxDisk, true), func(c *Config) *int64 { return &c.Uplink.MonthlyCap }),
		bind("uplink.data_cap.reset_day", intType(1, 31), func(c *Config) *int64 { return &c.Uplink.CapResetDay }),
		bind("uplink.schedule", stringType("time ranges such as 22:00-06:00", checkSchedule), func(c *Config) *string { return &c.Uplink.Schedule }),
		{path: "uplink.routes", tags: []string{"!!seq"}, expected: "a list of routes", decodeList: readRoutes},
		{path: "uplink.downlinks", tags: []string{"!!seq"}, expected: "a list of downlinks", decodeList: readDownlinks},
	})
}

// uplinkAuthFields returns the keys of the uplink's authentication methods.
func uplinkAuthFields() []field[*Config] {
	secret := func(path string, field func(*Config) *string) field[*Config] {
		k := bind(path, stringType("a ${NAME} environment reference", anyString), field)
		k.secret = true
		return k
	}
	name := func(path string, field func(*Config) *string) field[*Config] {
		return bind(path, stringType("a name", anyString), field)
	}
	return []field[*Config]{
		secret("uplink.auth.token", func(c *Config) *string { return &c.Uplink.Token }),
		fileField("uplink.auth.token_file", func(c *Config) *string { return &c.Uplink.TokenFile }),
		fileField("uplink.auth.tls.cert_file", func(c *Config) *string { return &c.Uplink.CertFile }),
		fileField("uplink.auth.tls.key_file", func(c *Config) *string { return &c.Uplink.KeyFile }),
		name("uplink.auth.basic.user", func(c *Config) *string { return &c.Uplink.User }),
		secret("uplink.auth.basic.password", func(c *Config) *string { return &c.Uplink.Password }),
		fileField("uplink.auth.basic.password_file", func(c *Config) *string { return &c.Uplink.PasswordFile }),
		bind("uplink.auth.oauth2.issuer", stringType("an https:// URL", checkIssuer), func(c *Config) *string { return &c.Uplink.Issuer }),
		name("uplink.auth.oauth2.audience", func(c *Config) *string { return &c.Uplink.Audience }),
		name("uplink.auth.oauth2.scope", func(c *Config) *string { return &c.Uplink.Scope }),
		fileField("uplink.auth.oauth2.key_file", func(c *Config) *string { return &c.Uplink.OAuth2KeyFile }),
	}
}

func checkSchedule(s string) error { return uplink.DataCap{Schedule: s}.Validate() }

func required(s string) error {
	if s == "" {
		return errors.New("must not be empty")
	}
	return nil
}

// downlinkFields lists the settings of one downlink.
func downlinkFields() []field[*Downlink] {
	return []field[*Downlink]{
		bind("from", stringType("a cloud topic", required), func(d *Downlink) *string { return &d.From }),
		bind("to", stringType("a topic template", required), func(d *Downlink) *string { return &d.To }),
		bind("subscription", stringType("a name", required), func(d *Downlink) *string { return &d.Subscription }),
		bind("start", enumType("latest", "earliest"), func(d *Downlink) *string { return &d.Start }),
	}
}

// routeFields lists the settings of one route.
func routeFields() []field[*Route] {
	return []field[*Route]{
		bind("name", stringType("a name", required), func(r *Route) *string { return &r.Name }),
		bind("from", stringType("a topic or pattern", required), func(r *Route) *string { return &r.From }),
		bind("to", stringType("a topic template", required), func(r *Route) *string { return &r.To }),
		bind("forward", enumType("stored", "acknowledged"), func(r *Route) *string { return &r.Forward }),
		bind("subscription", stringType("a subscription name", required), func(r *Route) *string { return &r.Subscription }),
		bind("compression", enumType("none", "lz4", "zstd"), func(r *Route) *string { return &r.Compression }),
		bind("provenance", enumType("none", "id", "full"), func(r *Route) *string { return &r.Provenance }),
		bind("order", enumType("fifo", "live-first"), func(r *Route) *string { return &r.Order }),
		bind("mix_ordering_keys", boolType(), func(r *Route) *bool { return &r.MixOrderingKeys }),
		bind("batch_by_key", boolType(), func(r *Route) *bool { return &r.BatchByKey }),
		bind("linger", durationType(0, 24*time.Hour), func(r *Route) *time.Duration { return &r.Linger }),
		bind("dead_letter_topic", stringType("a topic template", required), func(r *Route) *string { return &r.DeadLetterTopic }),
		bind("apply_ttl", boolType(), func(r *Route) *bool { return &r.ApplyTTL }),
		bind("rate_limit", sizeType(1<<10, maxDisk, true), func(r *Route) *int64 { return &r.RateLimit }),
	}
}
