package config

import (
	"time"

	"wayside/edge"
	"wayside/edge/rules/engine"
)

// Config is the broker's configuration. Sizes are in bytes. configs/wayside.yaml documents the
// keys, and fields.go binds them to these fields.
type Config struct {
	Edge struct {
		ID string // empty: use the ID saved in the store
	}
	Storage struct {
		Path        string
		Quota       int64
		FileLimit   int64 // 0: see Config.FileLimit
		KeepAcked   int64
		WhenFull    string // hold, fail or drop-oldest
		CommitDelay time.Duration
		FlashTBW    int64 // 0: estimated from the volume size
		SegmentSize int64 // 0: derived from the journal size
	}
	Listen struct {
		Pulsar, PulsarTLS string // at most one may be empty (disabled)
		Admin, AdminTLS   string // empty: disabled
		HTTP, HTTPTLS     string // empty: disabled
		MQTT, MQTTTLS     string // empty: disabled
		MQTTWS, MQTTWSS   string // MQTT over WebSocket; empty: disabled
		Kafka, KafkaTLS   string // empty: disabled
		Advertised        string // empty: clients keep the address they dialed

		AdminHosts  []string // DNS names accepted in unauthenticated admin requests
		HTTPOrigins []string // web origins that may publish and consume
	}
	TLS  struct{ CertFile, KeyFile, ClientCAFile string }
	Auth struct {
		Enabled                                    bool
		Anonymous                                  string // role of clients without credentials; empty rejects them
		SecretKeyFile, PublicKeyFile, PasswordFile string
		JWKSFile, JWKSURL, Audience, Issuer        string
		Superusers                                 []string // roles
		Metrics                                    bool     // /metrics requires credentials
	}
	Limits struct {
		MessageSize                   int64
		Memory                        int64
		Connections                   int64
		PerAddress                    int64 // connections per remote address
		RoleTopics, RoleSubscriptions int64
	}
	Topics struct {
		AutoCreate                bool
		AutoPartitions            int64
		AutoCreateNamespaces      bool
		BacklogCheckInterval      time.Duration
		Deduplication             bool
		Transactions              bool
		DelayedDelivery           string // absolute or relative
		IgnoreUnsupportedPolicies bool
	}
	Namespaces []Namespace
	MQTT       MQTT
	Kafka      Kafka
	Schemas    struct {
		Compatibility string // name of a strategy
		AutoUpdate    bool
		Required      bool
	}
	Rules  []engine.Rule
	Uplink struct {
		URL string // empty: uplink disabled
		// At most one authentication method is set: token, certificate, password or OAuth2.
		Token, TokenFile                       string
		CertFile, KeyFile                      string
		User, Password, PasswordFile           string
		Issuer, Audience, Scope, OAuth2KeyFile string

		ProxyURL, ProxyCredentialsFile string // an empty URL: direct connections

		CAFile      string
		ServerName  string
		RateLimit   int64         // bytes per second; 0: unlimited
		DedupWindow time.Duration // how long the cloud remembers sequence IDs
		BatchCount  int64         // maximum messages per batch
		BatchSize   int64         // target bytes per batch
		InFlight    int64         // maximum unconfirmed batches
		MonthlyCap  int64         // bytes per month; 0: unlimited
		CapResetDay int64         // day of the month
		Schedule    string        // empty: always
		Routes      []Route
		Downlinks   []Downlink
	}
	Log struct {
		Level  string
		Format string
	}
}

// Route is one entry of uplink.routes.
type Route struct {
	Name            string // empty: derived from From
	From            string
	To              string
	Forward         string // stored or acknowledged
	Subscription    string // only if Forward is acknowledged
	Compression     string
	Provenance      string
	Order           string // fifo or live-first
	MixOrderingKeys bool
	BatchByKey      bool
	Linger          time.Duration // 0: send at once
	DeadLetterTopic string
	ApplyTTL        bool
	RateLimit       int64 // bytes per second; 0: unlimited
}

// Downlink is one entry of uplink.downlinks.
type Downlink struct {
	From         string
	To           string
	Subscription string
	Start        string // earliest or latest
}

// Default returns the default configuration. A test checks that it matches configs/wayside.yaml.
func Default() Config {
	var c Config
	c.Storage.Path = "/var/lib/wayside"
	c.Storage.Quota = 1 << 30
	c.Storage.KeepAcked = 32 << 20
	c.Storage.WhenFull = "hold"
	c.Listen.Pulsar = "127.0.0.1:6650"
	c.Listen.Admin = "127.0.0.1:8080"
	c.Limits.MessageSize = 5 << 20
	c.Limits.Memory = 64 << 20
	c.Limits.Connections = 2200 // 1,000 devices, two each with some clients, and the programs that serve them
	c.Limits.PerAddress = 2200  // they may all be behind one NAT
	c.Limits.RoleTopics = 1000
	c.Limits.RoleSubscriptions = 5000
	c.Topics.AutoCreate = true
	c.Topics.BacklogCheckInterval = 5 * time.Second
	c.Topics.DelayedDelivery = "absolute"
	c.Schemas.Compatibility = edge.Full.String()
	c.Schemas.AutoUpdate = true
	c.MQTT.Topic = "mqtt"
	c.MQTT.QoS0SyncInterval = 250 * time.Millisecond
	c.MQTT.Sessions, c.MQTT.SessionExpiry = 5000, 30*24*time.Hour
	c.MQTT.RetainedQuota = 32 << 20
	c.Kafka.Namespace, c.Kafka.GroupExpiry = "public/default", 7*24*time.Hour
	c.Uplink.DedupWindow = 5 * time.Hour
	c.Uplink.BatchCount, c.Uplink.BatchSize, c.Uplink.InFlight = 100, 32<<10, 6
	c.Uplink.CapResetDay = 1
	c.Log.Level = "info"
	c.Log.Format = "text"
	return c
}

func defaultDownlink() Downlink {
	return Downlink{To: "{tenant}/{namespace}/{topic}", Subscription: "wayside.{edge}", Start: "latest"}
}

func defaultRoute() Route {
	return Route{
		To: "{tenant}/{namespace}/{topic}", Forward: "stored", Compression: "none", Provenance: "id", Order: "fifo",
		DeadLetterTopic: "{tenant}/{namespace}/wayside.dlq",
	}
}

// minFileSlack is the least that the default file limit adds to the quota, in bytes. The journal, garbage
// collection and a few large messages on topics without a backlog need it.
const minFileSlack = 64 << 20

// FileLimit returns the effective limit on the total size of the store's files, in bytes.
func (c *Config) FileLimit() int64 {
	if c.Storage.FileLimit > 0 {
		return c.Storage.FileLimit
	}
	return c.Storage.Quota + max(c.Storage.Quota, minFileSlack)
}

// MaxUncompressedSize returns the most bytes that the broker decompresses an entry to: a
// quarter of limits.memory, which is also the largest allowed limits.message_size.
func (c *Config) MaxUncompressedSize() int { return int(min(c.Limits.Memory/4, 1<<30)) }
