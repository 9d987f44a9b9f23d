package daemon

import (
	"context"
	"log/slog"
	"sync/atomic"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/pulsar"
	"wayside/uplink"
	"wayside/wire"
)

// server is a running broker: everything, wired together.
type server struct {
	config.Loaded
	shutdownStack
	log          *slog.Logger
	level        *slog.LevelVar
	env          func(string) (string, bool)
	listenerErrs chan error // a front end that ended by itself

	reloads  chan chan reloadOutcome // to the goroutine that has the configuration
	stopping chan struct{}           // closed when that takes no more of them

	dataDir   host.DataDir
	listeners listeners
	store     *boltstore.Store
	broker    *broker.Broker
	uplink    *uplink.Uplink // nil for none
	health    *healthMonitor
	edgeID    string

	pulsarServer atomic.Pointer[pulsar.Server] // nil until it is started, after the health monitor

	uplinkChanged chan struct{} // wakes the health monitor; nil without an uplink

	uplinkFiles []*creds.ReloadingFile // that the uplink reads
	inbound     creds.Inbound
	ready       bool // the start has succeeded: what it made stays
}

// start goes from the store up to the front ends. What it has started when it fails is
// on the stack. Ports are bound before the directory is made: a start that fails leaves
// nothing behind.
func (b *server) start() error {
	build := host.ReadBuild()
	b.log.Info("starting", "version", build.Version, "commit", build.Commit, "go", build.GoVersion, "platform", build.Platform)
	b.log.Info("configuration", "from", b.Source())
	for _, step := range []func() error{
		b.checkDataDir, b.bindListeners, b.loadInboundCredentials, b.limitMemory, b.openStore, b.resolveEdgeID, b.startJWKSRefresh, b.newUplink, b.openBroker,
		b.startUplink, b.startHealthMonitor, b.startFrontEnds, b.notifyReady,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	b.ready = true
	return nil
}

func (b *server) checkDataDir() (err error) {
	if b.dataDir, err = b.DataDir(); err != nil {
		return err
	}
	if b.dataDir.Exists && b.dataDir.InUse() {
		return b.dataDir.InUseError(" or name another directory with --data")
	}
	return nil
}

func (b *server) bindListeners() (err error) {
	if b.listeners, err = listen(&b.Loaded); err != nil {
		return err
	}
	b.push("listeners", func(context.Context) error {
		b.listeners.close()
		return nil
	})
	return nil
}

func (b *server) openBroker() (err error) {
	if b.broker, err = broker.New(b.store, b.brokerOptions()); err != nil {
		return exit.New(exit.Failure, "cannot read the data directory", b.dataDir.Path, err.Error())
	}
	b.push("broker", b.broker.Close)
	return nil
}

func (b *server) brokerOptions() broker.Options {
	o := broker.DefaultOptions()
	o.Logger, o.Boot, o.SinceBoot = b.log, host.BootID(b.log), host.SinceBoot
	o.Synchronized, o.EarliestTime = host.ClockSynchronized, host.EarliestTime()
	o.Memory = memory.NewLimiter(b.Limits.Memory)
	o.AutoCreate, o.AutoCreateNamespaces = b.Topics.AutoCreate, b.Topics.AutoCreateNamespaces
	o.AutoPartitions = int(b.Topics.AutoPartitions)
	o.Deduplication, o.Namespaces = b.Topics.Deduplication, b.StaticPolicies()
	o.Transactions, o.Marker = b.Topics.Transactions, pulsar.Marker
	o.RelativeDelays = b.Topics.DelayedDelivery == "relative"
	o.MaxMessageSize = int(b.Limits.MessageSize)
	o.BacklogCheckInterval = b.Topics.BacklogCheckInterval
	o.WhenFull = map[string]broker.FullPolicy{
		"hold": broker.FullHold, "fail": broker.FullFail, "drop-oldest": broker.FullDropOldest,
	}[b.Storage.WhenFull]
	o.KeepAcked = b.Storage.KeepAcked
	o.MaxUncompressedSize = b.MaxUncompressedSize()
	o.BatchCodec = &batchCodec{limit: o.MaxUncompressedSize}
	o.Authorize, o.SuperRoles = b.Auth.Enabled, b.Auth.Superusers
	o.TopicsPerRole, o.SubscriptionsPerRole = int(b.Limits.RoleTopics), int(b.Limits.RoleSubscriptions)
	o.SchemaStrategy, _ = edge.ParseSchemaStrategy(b.Schemas.Compatibility)
	o.SchemaAutoUpdate, o.SchemaEnforced = b.Schemas.AutoUpdate, b.Schemas.Required
	o.InternalTopic, o.OnDelete = b.uplink.InternalTopic, b.uplink.TopicDeleted
	o.OnCreate, o.Reserved, o.OnClock = b.uplinkSubscriptions(), b.uplink.SystemSubscription, b.uplink.ClockChanged
	return o
}

// batchCodec lets the core look into entries for compaction.
type batchCodec struct {
	unpacker wire.Unpacker
	limit    int // bytes that a batch may have uncompressed; what is larger is kept whole
}

// Keys implements edge.BatchCodec.
func (o *batchCodec) Keys(data []byte, visit func(edge.MessageKey)) error {
	return o.unpacker.Keys(data, o.limit, func(k wire.Keyed) { visit(edge.MessageKey(k)) })
}

// FilterBatch implements edge.BatchCodec.
func (o *batchCodec) FilterBatch(data []byte, keep func(index int) bool) ([]byte, error) {
	return o.unpacker.Thin(data, o.limit, keep)
}
