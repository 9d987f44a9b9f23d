package config

import (
	"errors"
	"slices"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"wayside/edge"
	"wayside/uplink"
)

// Bounds of what may be set, each where a larger or smaller value could not work.
const (
	maxEdgeID       = 128              // it stands in every producer's and many topics' names
	minQuota        = 1 << 20          // room for one commit group
	maxDisk         = 1 << 50          // beyond any disk of an edge device: a slip of the unit
	maxEndurance    = 1 << 56          // beyond any flash memory
	minMessageSize  = 1 << 10          //
	maxMessageSize  = 64 << 20         // one message is held in memory whole
	minMemory       = 16 << 20         // the program itself, idle, needs half of it
	maxMemory       = 1 << 40          //
	maxConnections  = 100_000          // descriptors
	maxPerRole      = 100_000          // as many topics as the core has
	maxPartitions   = 1_024            // as the core has it
	maxCommitDelay  = 10 * time.Second // clients wait for a receipt 30 s
	minSegment      = 64 << 10         // making one costs three syncs
	maxSegment      = 256 << 20        // two of them are there at least
	minBacklogCheck = 100 * time.Millisecond
	maxBacklogCheck = time.Hour
	maxCloudMemory  = 365 * 24 * time.Hour
	minBatchCount   = 10        //
	maxBatchCount   = 1_000     // as the official clients have it
	minBatchSize    = 8 << 10   //
	maxBatchSize    = 512 << 10 // twice that passes 256 kbit/s before a connection is taken for dead
	minInFlight     = 4         // a full batch leaves when the next begins, and a lane of backlog has a quarter of the window
	maxInFlight     = 32        //
	// Of limits.memory for each byte and message of a window: the default one then fits the least memory.
	memoryPerByte, memoryPerMessage = 80, 24 << 10
)

// key is one setting of a T: where it stands and how it is read and written. T is a pointer, so that
// all share one copy of the code that reads them.
type key[T any] struct {
	path   string
	secret bool // only from the environment, never shown
	tags   []string
	wants  string
	set    func(T, string) error
	get    func(T) string
	list   func(r *reader, to T, n *yaml.Node, path string) // in place of set, for a list
}

// bind ties a path to a field.
func bind[T, V any](path string, k kind[V], field func(T) *V) key[T] {
	return key[T]{
		path: path, tags: k.tags, wants: k.wants,
		set: func(to T, s string) error {
			v, err := k.parse(s)
			if err == nil {
				*field(to) = v
			}
			return err
		},
		get: func(from T) string { return k.format(*field(from)) },
	}
}

// configKeys lists every setting, in the order in which they are shown.
func configKeys() []key[*Config] {
	return slices.Concat(storageKeys(), listenKeys(), schemaKeys(), uplinkKeys(), []key[*Config]{
		bind("log.level", choiceKind("debug", "info", "warn", "error"), func(c *Config) *string { return &c.Log.Level }),
		bind("log.format", choiceKind("text", "json"), func(c *Config) *string { return &c.Log.Format }),
	})
}

func address(path string, field func(*Config) *string) key[*Config] {
	return bind(path, textKind("HOST:PORT or :PORT", checkAddressOrNone), field)
}

func file(path string, field func(*Config) *string) key[*Config] {
	return bind(path, textKind("a file", anyText), field)
}

func storageKeys() []key[*Config] {
	return []key[*Config]{
		bind("edge.id", textKind("a name", checkEdgeID), func(c *Config) *string { return &c.Edge.ID }),
		bind("storage.path", textKind("a directory", checkPath), func(c *Config) *string { return &c.Storage.Path }),
		bind("storage.quota", sizeKind(minQuota, maxDisk, false), func(c *Config) *int64 { return &c.Storage.Quota }),
		bind("storage.file_limit", sizeKind(minQuota, maxDisk, true), func(c *Config) *int64 { return &c.Storage.FileLimit }),
		bind("storage.keep_acked", sizeKind(0, maxDisk, true), func(c *Config) *int64 { return &c.Storage.KeepAcked }),
		bind("storage.when_full", choiceKind("hold", "fail", "drop-oldest"), func(c *Config) *string { return &c.Storage.WhenFull }),
		bind("storage.commit_delay", durationKind(0, maxCommitDelay), func(c *Config) *time.Duration { return &c.Storage.CommitDelay }),
		bind("storage.segment_size", sizeKind(minSegment, maxSegment, true), func(c *Config) *int64 { return &c.Storage.SegmentSize }),
		bind("storage.flash_tbw", sizeKind(1<<30, maxEndurance, true), func(c *Config) *int64 { return &c.Storage.Endurance }),
	}
}

func listenKeys() []key[*Config] {
	return []key[*Config]{
		address("listen.pulsar", func(c *Config) *string { return &c.Listen.Pulsar }),
		address("listen.pulsar_tls", func(c *Config) *string { return &c.Listen.PulsarTLS }),
		address("listen.admin", func(c *Config) *string { return &c.Listen.Admin }),
		address("listen.admin_tls", func(c *Config) *string { return &c.Listen.AdminTLS }),
		{path: "listen.admin_hosts", tags: []string{"!!seq"}, wants: "a list of host names", list: readAdminHosts,
			get: func(c *Config) string { return "[" + strings.Join(c.Listen.AdminHosts, ", ") + "]" }},
		bind("listen.advertised", textKind("a host or a pulsar:// URL", checkAdvertised), func(c *Config) *string { return &c.Listen.Advertised }),
		file("tls.cert_file", func(c *Config) *string { return &c.TLS.CertFile }),
		file("tls.key_file", func(c *Config) *string { return &c.TLS.KeyFile }),
		file("tls.client_ca_file", func(c *Config) *string { return &c.TLS.ClientCAFile }),
		bind("auth.enabled", boolKind(), func(c *Config) *bool { return &c.Auth.Enabled }),
		bind("auth.authenticate_metrics", boolKind(), func(c *Config) *bool { return &c.Auth.Metrics }),
		bind("auth.anonymous_role", textKind("a name", anyText), func(c *Config) *string { return &c.Auth.Anonymous }),
		file("auth.token.secret_key_file", func(c *Config) *string { return &c.Auth.SecretKeyFile }),
		file("auth.token.public_key_file", func(c *Config) *string { return &c.Auth.PublicKeyFile }),
		file("auth.token.jwks_file", func(c *Config) *string { return &c.Auth.KeySetFile }),
		bind("auth.token.jwks_url", textKind("an https:// URL", checkKeySetURL), func(c *Config) *string { return &c.Auth.KeySetURL }),
		bind("auth.token.audience", textKind("a name", anyText), func(c *Config) *string { return &c.Auth.Audience }),
		bind("auth.token.issuer", textKind("a name", anyText), func(c *Config) *string { return &c.Auth.Issuer }),
		file("auth.basic.htpasswd_file", func(c *Config) *string { return &c.Auth.PasswordFile }),
		{path: "auth.superuser_roles", tags: []string{"!!seq"}, wants: "a list of roles", list: readRoles,
			get: func(c *Config) string { return "[" + strings.Join(c.Auth.Superusers, ", ") + "]" }},
		bind("limits.message_size", sizeKind(minMessageSize, maxMessageSize, false), func(c *Config) *int64 { return &c.Limits.MessageSize }),
		bind("limits.memory", sizeKind(minMemory, maxMemory, false), func(c *Config) *int64 { return &c.Limits.Memory }),
		bind("limits.connections", countKind(1, maxConnections), func(c *Config) *int64 { return &c.Limits.Connections }),
		bind("limits.connections_per_address", countKind(1, maxConnections), func(c *Config) *int64 { return &c.Limits.PerAddress }),
		bind("limits.topics_per_role", countKind(1, maxPerRole), func(c *Config) *int64 { return &c.Limits.RoleTopics }),
		bind("limits.subscriptions_per_role", countKind(1, maxPerRole), func(c *Config) *int64 { return &c.Limits.RoleSubscriptions }),
		bind("topics.auto_create", boolKind(), func(c *Config) *bool { return &c.Topics.AutoCreate }),
		bind("topics.auto_partitions", countKind(0, maxPartitions), func(c *Config) *int64 { return &c.Topics.AutoPartitions }),
		bind("topics.auto_create_namespaces", boolKind(), func(c *Config) *bool { return &c.Topics.AutoCreateNamespaces }),
		bind("topics.backlog_check_interval", durationKind(minBacklogCheck, maxBacklogCheck), func(c *Config) *time.Duration { return &c.Topics.BacklogCheckInterval }),
		bind("topics.deduplication", boolKind(), func(c *Config) *bool { return &c.Topics.Deduplication }),
		bind("topics.transactions", boolKind(), func(c *Config) *bool { return &c.Topics.Transactions }),
		bind("topics.delayed_delivery", choiceKind("absolute", "relative"), func(c *Config) *string { return &c.Topics.Delays }),
		bind("topics.ignore_unsupported_policies", boolKind(), func(c *Config) *bool { return &c.Topics.KeepMoot }),
		{path: "namespaces", tags: []string{"!!map"}, wants: "a group for each TENANT/NAMESPACE", list: readNamespaces},
	}
}

func schemaKeys() []key[*Config] {
	return []key[*Config]{
		bind("schemas.compatibility", choiceKind(edge.SchemaStrategyNames()...), func(c *Config) *string { return &c.Schemas.Compatibility }),
		bind("schemas.auto_update", boolKind(), func(c *Config) *bool { return &c.Schemas.AutoUpdate }),
		bind("schemas.required", boolKind(), func(c *Config) *bool { return &c.Schemas.Required }),
	}
}

func uplinkKeys() []key[*Config] {
	return slices.Concat([]key[*Config]{
		bind("uplink.url", textKind("a pulsar:// or pulsar+ssl:// URL", checkUplinkURL), func(c *Config) *string { return &c.Uplink.URL }),
	}, authKeys(), []key[*Config]{
		file("uplink.tls.ca_file", func(c *Config) *string { return &c.Uplink.CAFile }),
		bind("uplink.tls.server_name", textKind("a host's name", checkHost), func(c *Config) *string { return &c.Uplink.ServerName }),
		bind("uplink.rate_limit", sizeKind(1<<10, maxDisk, true), func(c *Config) *int64 { return &c.Uplink.RateLimit }),
		bind("uplink.batch.messages", countKind(minBatchCount, maxBatchCount), func(c *Config) *int64 { return &c.Uplink.BatchCount }),
		bind("uplink.batch.size", sizeKind(minBatchSize, maxBatchSize, false), func(c *Config) *int64 { return &c.Uplink.BatchSize }),
		bind("uplink.batch.in_flight", countKind(minInFlight, maxInFlight), func(c *Config) *int64 { return &c.Uplink.InFlight }),
		bind("uplink.dedup_window", durationKind(time.Minute, maxCloudMemory), func(c *Config) *time.Duration { return &c.Uplink.Memory }),
		bind("uplink.data_cap.monthly", sizeKind(uplink.MinDataCap, maxDisk, true), func(c *Config) *int64 { return &c.Uplink.Budget }),
		bind("uplink.data_cap.reset_day", countKind(1, 31), func(c *Config) *int64 { return &c.Uplink.BudgetDay }),
		bind("uplink.schedule", textKind("times of day such as 22:00-06:00", checkHours), func(c *Config) *string { return &c.Uplink.Hours }),
		{path: "uplink.routes", tags: []string{"!!seq"}, wants: "a list of routes", list: readRoutes},
		{path: "uplink.downlinks", tags: []string{"!!seq"}, wants: "a list of downlinks", list: readDownlinks},
	})
}

// authKeys are the ways to prove who we are, of which one is used.
func authKeys() []key[*Config] {
	secret := func(path string, field func(*Config) *string) key[*Config] {
		k := bind(path, textKind("${NAME} from the environment", anyText), field)
		k.secret = true
		return k
	}
	name := func(path string, field func(*Config) *string) key[*Config] {
		return bind(path, textKind("a name", anyText), field)
	}
	return []key[*Config]{
		secret("uplink.auth.token", func(c *Config) *string { return &c.Uplink.Token }),
		file("uplink.auth.token_file", func(c *Config) *string { return &c.Uplink.TokenFile }),
		file("uplink.auth.tls.cert_file", func(c *Config) *string { return &c.Uplink.CertFile }),
		file("uplink.auth.tls.key_file", func(c *Config) *string { return &c.Uplink.KeyFile }),
		name("uplink.auth.basic.user", func(c *Config) *string { return &c.Uplink.User }),
		secret("uplink.auth.basic.password", func(c *Config) *string { return &c.Uplink.Password }),
		file("uplink.auth.basic.password_file", func(c *Config) *string { return &c.Uplink.PasswordFile }),
		bind("uplink.auth.oauth2.issuer", textKind("an https:// URL", checkIssuer), func(c *Config) *string { return &c.Uplink.Issuer }),
		name("uplink.auth.oauth2.audience", func(c *Config) *string { return &c.Uplink.Audience }),
		name("uplink.auth.oauth2.scope", func(c *Config) *string { return &c.Uplink.Scope }),
		file("uplink.auth.oauth2.key_file", func(c *Config) *string { return &c.Uplink.ClientFile }),
	}
}

func checkHours(s string) error { return uplink.DataCap{Schedule: s}.Validate() }

func required(s string) error {
	if s == "" {
		return errors.New("is empty")
	}
	return nil
}

// downlinkKeys lists the settings of one downlink.
func downlinkKeys() []key[*Downlink] {
	return []key[*Downlink]{
		bind("from", textKind("a topic of the cloud", required), func(d *Downlink) *string { return &d.From }),
		bind("to", textKind("a topic, with {…} for what varies", required), func(d *Downlink) *string { return &d.To }),
		bind("subscription", textKind("a name", required), func(d *Downlink) *string { return &d.Subscription }),
		bind("start", choiceKind("latest", "earliest"), func(d *Downlink) *string { return &d.Start }),
	}
}

// routeKeys lists the settings of one route.
func routeKeys() []key[*Route] {
	return []key[*Route]{
		bind("name", textKind("a name", required), func(r *Route) *string { return &r.Name }),
		bind("from", textKind("a topic or pattern", required), func(r *Route) *string { return &r.From }),
		bind("to", textKind("a topic, with {…} for what varies", required), func(r *Route) *string { return &r.To }),
		bind("forward", choiceKind("stored", "acknowledged"), func(r *Route) *string { return &r.Forward }),
		bind("subscription", textKind("a subscription", required), func(r *Route) *string { return &r.By }),
		bind("compression", choiceKind("none", "lz4", "zstd"), func(r *Route) *string { return &r.Compression }),
		bind("provenance", choiceKind("none", "id", "full"), func(r *Route) *string { return &r.Provenance }),
		bind("order", choiceKind("fifo", "live-first"), func(r *Route) *string { return &r.Lanes }),
		bind("mix_ordering_keys", boolKind(), func(r *Route) *bool { return &r.MixKeys }),
		bind("dead_letter_topic", textKind("a topic, with {…} for what varies", required), func(r *Route) *string { return &r.Park }),
		bind("apply_ttl", boolKind(), func(r *Route) *bool { return &r.Expire }),
		bind("rate_limit", sizeKind(1<<10, maxDisk, true), func(r *Route) *int64 { return &r.RateLimit }),
	}
}
