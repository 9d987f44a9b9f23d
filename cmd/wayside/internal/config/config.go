package config

import (
	"time"

	"wayside/edge"
)

// Config is what the broker runs on: defaults, overlaid by the file, overlaid by
// flags. Sizes are in bytes. keys.go names the fields as people write them.
type Config struct {
	Edge struct {
		ID string // "" until the store has given the frozen one
	}
	Storage struct {
		Path        string
		Quota       int64
		FileLimit   int64 // 0: twice the quota
		KeepAcked   int64
		WhenFull    string // hold, fail or drop-oldest
		CommitDelay time.Duration
		FlashTBW    int64 // 0: guessed from the volume's size
		SegmentSize int64 // 0: by the journal's size
	}
	Listen struct {
		Pulsar, PulsarTLS string // one of them may be "": none
		Admin, AdminTLS   string // "": none
		Advertised        string // "": clients stay on the address they dialled

		AdminHosts []string // DNS names accepted in unauthenticated admin requests
	}
	TLS  struct{ CertFile, KeyFile, ClientCAFile string }
	Auth struct {
		Enabled                                    bool
		Anonymous                                  string // role, "": none
		SecretKeyFile, PublicKeyFile, PasswordFile string
		JWKSFile, JWKSURL, Audience, Issuer        string
		Superusers                                 []string // roles
		Metrics                                    bool     // /metrics requires credentials
	}
	Limits struct {
		MessageSize                   int64
		Memory                        int64
		Connections                   int64
		PerAddress                    int64 // connections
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
	Schemas    struct {
		Compatibility string // name of a strategy
		AutoUpdate    bool
		Required      bool
	}
	Uplink struct {
		URL string // "": no uplink
		// One way to prove who we are: a token, a certificate, a password or OAuth2's client credentials.
		Token, TokenFile                       string
		CertFile, KeyFile                      string
		User, Password, PasswordFile           string
		Issuer, Audience, Scope, OAuth2KeyFile string

		CAFile      string
		ServerName  string
		RateLimit   int64         // bytes per second, 0 for none
		DedupWindow time.Duration // of the cloud
		BatchCount  int64         // messages at most
		BatchSize   int64         // bytes that a batch aims at
		InFlight    int64         // batches of a window
		MonthlyCap  int64         // bytes a month, 0 for none
		CapResetDay int64         // of the month, on which it begins anew
		Schedule    string        // "": always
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
	Name            string // "": made of From by the uplink
	From            string
	To              string
	Forward         string // stored or acknowledged
	Subscription    string // subscription, with acknowledged only
	Compression     string
	Provenance      string
	Order           string // fifo or live-first
	MixOrderingKeys bool
	DeadLetterTopic string
	ApplyTTL        bool
	RateLimit       int64 // bytes per second, 0 for none
}

// Downlink is one entry of uplink.downlinks.
type Downlink struct {
	From         string
	To           string
	Subscription string
	Start        string // earliest or latest
}

// Default is what holds where neither file nor flag say otherwise. The same
// values stand in configs/wayside.yaml; a test compares them.
func Default() Config {
	var c Config
	c.Storage.Path = "/var/lib/wayside"
	c.Storage.Quota = 1 << 30
	c.Storage.KeepAcked = 32 << 20
	c.Storage.WhenFull = "hold"
	c.Listen.Pulsar = "127.0.0.1:6650"
	c.Listen.Admin = "127.0.0.1:8080"
	c.Limits.MessageSize = 5 << 20
	c.Limits.Memory = 32 << 20
	c.Limits.Connections = 1000
	c.Limits.PerAddress = 250
	c.Limits.RoleTopics = 1000
	c.Limits.RoleSubscriptions = 5000
	c.Topics.AutoCreate = true
	c.Topics.BacklogCheckInterval = 5 * time.Second
	c.Topics.Transactions = true
	c.Topics.DelayedDelivery = "absolute"
	c.Schemas.Compatibility = edge.Full.String()
	c.Schemas.AutoUpdate = true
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

// FileLimit is what the files may take, in bytes.
func (c *Config) FileLimit() int64 {
	if c.Storage.FileLimit > 0 {
		return c.Storage.FileLimit
	}
	return 2 * c.Storage.Quota
}

// MaxUncompressedSize returns the most bytes that the broker decompresses an entry to: a
// quarter of limits.memory, which is also the largest allowed limits.message_size.
func (c *Config) MaxUncompressedSize() int { return int(min(c.Limits.Memory/4, 1<<30)) }
