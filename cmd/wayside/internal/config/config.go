package config

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/components"
	"wayside/edge"
	"wayside/edge/activity"
	"wayside/edge/clock"
	"wayside/edge/component"
	"wayside/edge/memory"
	"wayside/edge/setting"
)

// Config is the broker's configuration. Sizes are in bytes. The keys method of each section describes its fields.
type Config struct {
	Edge       struct{ ID string }
	Clock      struct{ Mode clock.Mode }
	Storage    Storage
	Listen     Listen
	TLS        TLS
	Auth       Auth
	Limits     Limits
	Topics     Topics
	Namespaces map[string]Namespace // The key is tenant/namespace.
	Schemas    Schemas
	Expect     []activity.Expectation
	Uplink     Uplink
	Log        struct{ Level, Format string }

	// Components hold the values of their own keys. A copy of the Config shares them.
	Components []component.Component `json:"-"`
}

// Default returns the default configuration.
func Default() Config {
	c := Config{Components: components.New()}
	setting.SetDefaults(c.allKeys())
	return c
}

// allKeys returns the keys of the core and the components, bound to c, section by section.
func (c *Config) allKeys() []setting.Key {
	edgeKeys := []setting.Key{{Path: "edge.id", Value: setting.Text(&c.Edge.ID, "a name", checkEdgeID),
		Help: `The gateway's name in the cloud. It may contain letters, digits and _ - = : . and must be unique in the
		fleet. If empty, the first start generates one from the host name and eight random hex digits, and stores it.`}}
	clockKeys := []setting.Key{{
		Path:    "clock.mode",
		Value:   setting.Enum(&c.Clock.Mode, "auto", "ntp", "trusted"),
		Default: "auto",
		Help: `Whether the system clock needs NTP after a boot. ntp: routes wait up to 10 minutes for NTP, and messages
		whose time it has not confirmed are marked unverified-time. trusted: the gateway has a real-time clock, so
		routes wait only if the clock is behind the last known time. auto: as ntp if the machine has no running
		real-time clock or the broker has ever seen a synchronized clock, and otherwise as trusted.
		On ARM or an SD card, init writes ntp.`,
	}}
	logKeys := []setting.Key{
		{
			Path:       "log.level",
			Value:      setting.Enum(&c.Log.Level, "debug", "info", "warn", "error"),
			Default:    "info",
			Reloadable: true,
			Help:       `Minimum log level: debug, info, warn or error.`,
		},
		{Path: "log.format", Value: setting.Enum(&c.Log.Format, "text", "json"), Default: "text",
			Help: `Format of the log on standard error: text or json.`},
	}

	lists := [][]setting.Key{
		edgeKeys, clockKeys, c.Storage.keys(), c.Listen.keys(), c.TLS.keys(), c.Auth.keys(), c.Limits.keys(),
		c.Topics.keys(), {namespacesKey(&c.Namespaces)}, c.Schemas.keys(),
	}
	for _, part := range c.Components {
		lists = append(lists, part.Keys())
	}

	lists = append(lists, []setting.Key{expectKey(&c.Expect)}, c.Uplink.keys(), logKeys)

	all := slices.Concat(lists...)
	groupBySection(all)

	return all
}

// groupBySection moves each key up to the previous key of its section, if there is one. A component's listeners thus
// follow those of the core.
func groupBySection(keys []setting.Key) {
	for i := range keys {
		name := section(keys[i].Path)

		to := i
		for to > 0 && section(keys[to-1].Path) != name {
			to--
		}

		if to > 0 && to < i {
			k := keys[i]
			copy(keys[to+1:], keys[to:i])
			keys[to] = k
		}
	}
}

func section(path string) string {
	name, _, _ := strings.Cut(path, ".")
	return name
}

// Keys returns the keys that are shown to users, bound to c, in the order of the default file.
func (c *Config) Keys() []setting.Key {
	return slices.DeleteFunc(c.allKeys(), func(k setting.Key) bool { return k.Help == "" })
}

// Files returns the paths of the files that the keys name.
func (c *Config) Files() []string { return filesOf(c.allKeys()) }

func filesOf(keys []setting.Key) (paths []string) {
	for _, k := range keys {
		if v := k.Value; v.Members != nil {
			paths = append(paths, filesOf(v.Members())...)
		} else if v.IsFile && v.Get() != "" {
			paths = append(paths, v.Get())
		}
	}

	return paths
}

// clone returns a deep copy of the keys of c, with components of its own, which are not running.
func (c *Config) clone() Config {
	clone := Default()
	from := c.allKeys()
	for i, k := range clone.allKeys() {
		k.Value.CopyFrom(from[i].Value)
	}

	return clone
}

// checkEdgeID accepts only IDs that are valid in a topic name, because routes substitute the ID there.
func checkEdgeID(s string) error {
	const maxEdgeID = 128 // the ID is part of every producer name and many topic names
	if s != "" && !edge.ValidPart(s) {
		return fmt.Errorf("%q must contain only letters, digits and '_-=:.'", s)
	}

	if len(s) > maxEdgeID {
		return fmt.Errorf("length %d exceeds the maximum of %d bytes", len(s), maxEdgeID)
	}

	return nil
}

// Storage is the storage section.
type Storage struct {
	Path, WhenFull              string
	Quota, FileLimit, KeepAcked int64
	SegmentSize, FlashTBW       int64
	CommitDelay                 time.Duration
}

func (s *Storage) keys() []setting.Key {
	const (
		minQuota       = 1 << 20          // one commit group
		minFileLimit   = 2 << 20          // the store needs this much to open
		maxCommitDelay = 10 * time.Second // the clients' default send timeout is 30s
		minSegment     = 64 << 10         // creating a segment costs three fsyncs
		maxSegment     = 256 << 20        // the journal has at least two segments
	)

	return []setting.Key{
		{Path: "storage.path", Value: setting.NonEmpty(&s.Path, "a directory path"), Default: "/var/lib/wayside",
			Help: `The data directory. The broker creates it if its parent exists. If /etc/fstab lists a volume for
			it, that volume must be mounted. Without this setting, an ordinary user who cannot write to the default
			gets $XDG_DATA_HOME/wayside or ~/.local/share/wayside.`},
		{Path: "storage.quota", Value: setting.Size(&s.Quota, minQuota, setting.MaxDisk), Default: "1GiB",
			Help: `Maximum backlog of all topics together: the bytes that at least one subscription has not
			acknowledged.`},
		{Path: "storage.file_limit", Value: setting.SizeOrZero(&s.FileLimit, minFileLimit, setting.MaxDisk),
			Help: `Bytes that the files may take on disk, of which up to a quarter is reserved for the journal. 0:
			six times the quota, and at least 64MiB more than the quota. With a lower limit, small messages can fill
			the files before they reach the quota. The files can exceed the limit in these cases: a journal segment
			or a message is larger than 1/32 of the limit; the transfer from the journal to the main file lags; a
			full store records acknowledgements; the free space in the main file is too fragmented for a message;
			recovery keeps a damaged file; or you lower the limit below the present backlog.`},
		{Path: "storage.keep_acked", Value: setting.Size(&s.KeepAcked, 0, setting.MaxDisk), Default: "32MiB",
			Help: `Bytes of acknowledged messages that stay available to readers and seeks, as far as disk space
			allows. It also sets the size of the journal, which every start reads: five times this value, but at least
			42MiB and at most 128MiB more than this value. On an SD card, init writes 8MiB.`},
		{Path: "storage.when_full", Value: whenFull(&s.WhenFull), Default: "hold",
			Help: `Action on topics with a backlog when the quota, the file limit or the disk is full: hold (producers
			wait), fail (producers are refused) or drop-oldest (the largest backlogs lose their oldest messages).`},
		{Path: "storage.commit_delay", Value: setting.Duration(&s.CommitDelay, 0, maxCommitDelay),
			Help: `Minimum average time between syncs, at most 10s. A longer time reduces flash wear. On a busy site,
			a client waits up to this long for its acknowledgement, which is still sent only after the sync. Quiet
			sites and bursts of up to 1,000 syncs are not delayed. Nor is a client that waits for acknowledgements and
			has more to send. With any value above 0s, MQTT subscribers get a QoS 1 message before its sync. See
			docs/concepts/delivery-guarantees.md.`},
		{Path: "storage.segment_size", Value: setting.SizeOrZero(&s.SegmentSize, minSegment, maxSegment),
			Help: `Size of a journal segment file. Larger segments need fewer syncs; smaller ones suit a small disk. The
			journal keeps two spare segments. 0: a quarter of the journal, from 14MiB to 16MiB, but at most 1/32 of the
			file limit.`},
		{Path: "storage.flash_tbw", Value: setting.SizeOrZero(&s.FlashTBW, 1<<30, 1<<56),
			Help: `The storage device's rated lifetime writes (TBW), such as 17TB, for the wear forecast in status,
			dashboard and metrics. With 0, there is a forecast only if the broker recognizes the storage device as
			flash. It then assumes 250 times the size of the file system, which is typical of a consumer SD card.`},
	}
}

func whenFull(p *string) setting.Value { return setting.Enum(p, "hold", "fail", "drop-oldest") }

// minFileSlack is the least that the default file limit adds to the quota, in bytes. The journal, garbage
// collection and a few large messages on topics without a backlog need it.
const minFileSlack = 64 << 20

// fileLimitFactor is the default ratio of the file limit to the quota, with which the quota is reached first. The quota
// omits what the store adds to each entry, so the smallest readings take two and a half times their size. The
// journal and the headroom take up to half of the limit.
const fileLimitFactor = 6

// FileLimit returns the effective limit on the total size of the store's files, in bytes.
func (c *Config) FileLimit() int64 {
	if c.Storage.FileLimit > 0 {
		return c.Storage.FileLimit
	}

	return max(fileLimitFactor*c.Storage.Quota, c.Storage.Quota+minFileSlack)
}

// MinMemory is the smallest limits.memory, in bytes.
const MinMemory = 64 << 20

// Limits is the limits section.
type Limits struct {
	MessageSize, Memory           int64
	Connections, PerAddress       int
	RoleTopics, RoleSubscriptions int
}

// RuntimeMemory returns the Go runtime's memory limit in bytes. Memory bounds the live data, and the garbage collector
// gets as much again, so that it does not run continuously in a full broker.
func (l *Limits) RuntimeMemory() int64 { return 2 * l.Memory }

func (l *Limits) keys() []setting.Key {
	const (
		maxConnections = 100_000 // file descriptors limit them
		maxPerRole     = 100_000 // the broker's topic limit
		// The default is enough for 1,000 sensors with two connections each, which may all be behind one NAT.
		connections = "2200"
	)

	return []setting.Key{
		{Path: "limits.message_size", Value: setting.Size(&l.MessageSize, 1<<10, 64<<20), Default: "5MiB",
			Help: `Maximum message size on the wire, including metadata. At most a quarter of limits.memory.`},
		{Path: "limits.memory", Value: setting.Size(&l.Memory, MinMemory, 1<<40), Default: "64MiB",
			Help: `Limit for the data that the broker keeps in memory, at least 64MiB. Garbage collection can take as
			much again, and the program itself about 37MiB. Use at most a sixth of the RAM. Buffer sizes derive from
			this limit. Connections, topics, subscriptions and other objects may use 36MiB of every 64MiB; further ones
			are refused.`},
		{Path: "limits.connections", Value: setting.Int(&l.Connections, 1, maxConnections), Default: connections,
			Help: `Maximum concurrent connections, counted separately for each protocol. Each is charged to
			limits.memory; see docs/operations/sizing.md. At the limit, the broker closes a connection of the role or
			host that has the most, to admit a client of one that has fewer.`},
		{
			Path:    "limits.connections_per_address",
			Value:   setting.Int(&l.PerAddress, 1, maxConnections),
			Default: connections,
			Help:    `Maximum concurrent connections from one remote address, counted separately for each protocol.`,
		},
		{Path: "limits.topics_per_role", Value: setting.Int(&l.RoleTopics, 1, maxPerRole), Default: "1000",
			Help: `Maximum number of existing topics created by one role, counting each partition. It applies only with
			auth.enabled, and not to superusers.`},
		{
			Path:    "limits.subscriptions_per_role",
			Value:   setting.Int(&l.RoleSubscriptions, 1, maxPerRole),
			Default: "5000",
			Help: `Maximum number of existing durable subscriptions created by one role. It applies only with
			auth.enabled, and not to superusers.`,
		},
	}
}

// MaxUncompressedSize returns the most bytes that the broker decompresses an entry to: a
// quarter of limits.memory, which is also the largest allowed limits.message_size.
func (c *Config) MaxUncompressedSize() int {
	return int(min(memory.NewBudget(c.Limits.Memory).Message, 1<<30))
}

// Topics is the topics section.
type Topics struct {
	AutoCreate, AutoCreateNamespaces bool
	AutoPartitions                   int
	BacklogCheckInterval             time.Duration
	Deduplication, Transactions      bool
	DelayedDelivery                  string
	IgnoreUnsupportedPolicies        bool
}

func (t *Topics) keys() []setting.Key {
	const maxPartitions = 1024 // the broker's limit

	return []setting.Key{
		{Path: "topics.auto_create", Value: setting.Bool(&t.AutoCreate), Default: "true",
			Help: `Let producers and consumers create missing topics.`},
		{Path: "topics.auto_partitions", Value: setting.Int(&t.AutoPartitions, 0, maxPartitions),
			Help: `Number of partitions of an automatically created topic. 0 creates a non-partitioned topic.
			The targets of rules, downlinks and MQTT are never partitioned automatically.`},
		{Path: "topics.auto_create_namespaces", Value: setting.Bool(&t.AutoCreateNamespaces),
			Help: `Also create the missing tenant and namespace of a topic. Otherwise only public/default exists
			initially.`},
		{
			Path:    "topics.backlog_check_interval",
			Value:   setting.Duration(&t.BacklogCheckInterval, 100*time.Millisecond, time.Hour),
			Default: "5s",
			Help:    `Interval at which quotas are enforced, acknowledged data is trimmed and idle topics are unloaded.`,
		},
		{Path: "topics.deduplication", Value: setting.Bool(&t.Deduplication),
			Help: `Discard resent messages on all topics, by producer name and sequence ID.`},
		{Path: "topics.transactions", Value: setting.Bool(&t.Transactions),
			Help: `Allow Pulsar transactions. An open transaction delays all later messages of its topics, on every
			protocol. If false, the broker aborts the open ones when it starts.`},
		{
			Path:    "topics.delayed_delivery",
			Value:   setting.Enum(&t.DelayedDelivery, "absolute", "relative"),
			Default: "absolute",
			Help: `When a delayed message is due. absolute: at its delivery time, as in Pulsar. relative: at its arrival
			time plus the difference between its delivery and publish times, which is correct even if the producer's
			clock is wrong.`,
		},
		{Path: "topics.ignore_unsupported_policies", Value: setting.Bool(&t.IgnoreUnsupportedPolicies),
			Help: `Store policies for tiered storage and bookie groups, without effect and with a warning, instead of
			refusing them. This lets a cloud setup script run unchanged.`},
	}
}

// Schemas is the schemas section.
type Schemas struct {
	Compatibility        string
	AutoUpdate, Required bool
}

func (s *Schemas) keys() []setting.Key {
	return []setting.Key{
		{
			Path:    "schemas.compatibility",
			Value:   setting.Enum(&s.Compatibility, edge.SchemaStrategyNames()...),
			Default: "FULL",
			Help: `Default compatibility strategy for new schema versions: FULL, BACKWARD, FORWARD, FULL_TRANSITIVE,
			BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE, ALWAYS_COMPATIBLE or ALWAYS_INCOMPATIBLE. Namespace and topic
			policies override it.`,
		},
		{Path: "schemas.auto_update", Value: setting.Bool(&s.AutoUpdate), Default: "true",
			Help: `Let producers and consumers register new schemas. Otherwise only administrators can.`},
		{Path: "schemas.required", Value: setting.Bool(&s.Required),
			Help: `Refuse producers without a schema on topics that have one.`},
	}
}
