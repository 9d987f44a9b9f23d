package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/pulsar"
	"wayside/uplink"
)

// server is a running broker: everything, wired together.
type server struct {
	config.Loaded
	stack
	log   *slog.Logger
	level *slog.LevelVar
	env   func(string) (string, bool)
	died  chan error // a front end that ended by itself

	reloads chan chan reloaded // to the goroutine that has the configuration
	leaving chan struct{}      // closed when that takes no more of them

	data   host.DataDir
	ports  listeners
	store  *boltstore.Store
	broker *broker.Broker
	uplink *uplink.Uplink // nil for none
	health *healthMonitor
	edgeID string

	clients atomic.Pointer[pulsar.Server] // nil until it is started, after the health monitor

	uplinkChanged chan struct{} // wakes the health monitor; nil without an uplink

	secrets []*creds.ReloadingFile // that the uplink reads
	doorway creds.Inbound
	ready   bool // the start has succeeded: what it made stays
}

// start goes from the store up to the front ends. What it has started when it fails is
// on the stack. Ports are bound before the directory is made: a start that fails leaves
// nothing behind.
func (b *server) start() error {
	build := host.ReadBuild()
	b.log.Info("starting", "version", build.Version, "commit", build.Commit, "go", build.GoVersion, "platform", build.Platform)
	b.log.Info("configuration", "from", b.Source())
	for _, step := range []func() error{
		b.claimData, b.claimPorts, b.readDoors, b.boundMemory, b.openStore, b.identify, b.followIssuer, b.makeUplink, b.openBroker,
		b.startUplink, b.startHealthMonitor, b.startFrontEnds, b.reportReady,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	b.ready = true
	return nil
}

func (b *server) claimData() (err error) {
	if b.data, err = b.DataDir(); err != nil {
		return err
	}
	if b.data.Exists && b.data.InUse() {
		return b.data.InUseError(" or name another directory with --data")
	}
	return nil
}

func (b *server) claimPorts() (err error) {
	if b.ports, err = bindPorts(&b.Loaded); err != nil {
		return err
	}
	b.push("listeners", func(context.Context) error {
		b.ports.close()
		return nil
	})
	return nil
}

// boundMemory sets the runtime's limits. They are the process's, so the stop puts them
// back.
func (b *server) boundMemory() error {
	limit := debug.SetMemoryLimit(b.Limits.Memory)
	restore := func() { debug.SetMemoryLimit(limit) }
	if text, _ := b.env("GOGC"); text == "" {
		percent := debug.SetGCPercent(heapGrowth(b.Limits.Memory))
		restore = func() {
			debug.SetMemoryLimit(limit)
			debug.SetGCPercent(percent)
		}
	}
	lid := &heapLid{most: b.Limits.Memory}
	lid.follow()
	b.push("memory limit", func(context.Context) error {
		lid.lift()
		restore()
		return nil
	})
	return nil
}

func (b *server) openStore() error {
	undo, err := b.data.Create()
	if err != nil {
		return err
	}
	b.push("data directory", func(context.Context) error {
		if b.ready {
			return nil
		}
		return undo()
	})
	if b.store, err = boltstore.Open(b.storeOptions()); err != nil {
		return b.refuseStore(err)
	}
	b.push("store", func(context.Context) error { return b.store.Close() })
	b.data.Opened, _ = os.Stat(b.data.Path) // without it nothing is compared
	b.tellData()
	return nil
}

func (b *server) storeOptions() boltstore.Options {
	o := boltstore.DefaultOptions()
	o.Path, o.Logger, o.Medium = b.data.Path, b.log, host.DeviceSerial(b.data.Path)
	o.Quota, o.FileLimit = b.Storage.Quota, b.FileLimit()
	if b.data.Capacity > 0 { // reserves are parts of what there can be
		o.FileLimit = min(o.FileLimit, b.data.Capacity)
	}
	o.CommitDelay = b.Storage.CommitDelay
	// Acknowledged data goes by whole ledgers: quarters of what is to stay readable.
	o.LedgerBytes = min(o.LedgerBytes, max(min(b.Storage.KeepAcked/4, o.FileLimit/32), 1<<20))
	o.JournalBytes = journalBytes(b.Storage.KeepAcked, o.FileLimit)
	o.JournalSegment = b.Storage.SegmentSize / segmentStep * segmentStep
	return o
}

func (b *server) refuseStore(err error) error {
	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return b.data.InUseError(" or name another directory with --data")
	case errors.Is(err, boltstore.ErrFormat):
		return exit.New(exit.Failure, "data directory was written by another version", b.data.Path, "use that version, or name another directory with --data")
	case errors.Is(err, os.ErrPermission):
		return exit.New(exit.Failure, "cannot use the data directory", b.data.Path, err.Error()+"; its files belong to somebody else, change their owner")
	}
	return exit.New(exit.Failure, "cannot open the data directory", b.data.Path, err.Error())
}

func (b *server) tellData() {
	b.log.Info("data directory", "path", b.data.Path, "file_system", b.data.FileSystem,
		"free", units.HumanBytes(b.data.Free), "quota", units.HumanBytes(b.Storage.Quota))
	for _, w := range b.data.Warnings() {
		b.log.Warn(w, "path", b.data.Path)
	}
}

// identify finds the name of this device: the configured one, or the store's.
func (b *server) identify() error {
	id, err := host.ResolveEdgeID(b.store, b.Edge.ID, b.store.Copied(), host.ThisMachine(), host.Hostname(b.log))
	if err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", b.data.Path, err.Error())
	}
	if b.edgeID = id.Name; id.Warning != "" {
		b.data.CloneWarning = id.Warning
		b.log.Warn(id.Warning, "path", b.data.Path)
	}
	return nil
}

func (b *server) openBroker() (err error) {
	if b.broker, err = broker.New(b.store, b.coreOptions()); err != nil {
		return exit.New(exit.Failure, "cannot read the data directory", b.data.Path, err.Error())
	}
	b.push("broker", b.broker.Close)
	return nil
}

func (b *server) coreOptions() broker.Options {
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
	o.BatchCodec = &opener{limit: o.MaxUncompressedSize}
	o.Authorize, o.SuperRoles = b.Auth.Enabled, b.Auth.Superusers
	o.TopicsPerRole, o.SubscriptionsPerRole = int(b.Limits.RoleTopics), int(b.Limits.RoleSubscriptions)
	o.SchemaStrategy, _ = edge.ParseSchemaStrategy(b.Schemas.Compatibility)
	o.SchemaAutoUpdate, o.SchemaEnforced = b.Schemas.AutoUpdate, b.Schemas.Required
	o.InternalTopic, o.OnDelete = b.uplink.InternalTopic, b.uplink.TopicDeleted
	o.OnCreate, o.Reserved, o.OnClock = b.reserved(), b.uplink.SystemSubscription, b.uplink.ClockChanged
	return o
}

func (b *server) startFrontEnds() error {
	clients, err := b.startPulsar()
	if err != nil {
		return err
	}
	b.clients.Store(clients)
	if err := b.startAdmin(clients); err != nil {
		return err
	}
	b.ports.tell(b.log, &b.Config)
	return nil
}

func (b *server) startPulsar() (*pulsar.Server, error) {
	server, err := pulsar.New(b.broker, b.clientOptions())
	if err != nil {
		return nil, exit.New(exit.Usage, "wrong configuration", "listen.advertised", err.Error())
	}
	var serving sync.WaitGroup
	serve := func(l net.Listener) {
		serving.Go(func() {
			if err := server.Serve(l); !errors.Is(err, pulsar.ErrServerClosed) {
				b.died <- err
			}
		})
	}
	if b.ports.pulsar != nil {
		serve(b.ports.pulsar)
	}
	if b.ports.pulsarTLS != nil {
		serve(b.secure(b.ports.pulsarTLS))
	}
	b.push("clients", func(ctx context.Context) error {
		err := b.closeClients(ctx, server.Close)
		serving.Wait()
		return err
	})
	return server, nil
}

// closeClients lets clients have what they are owed. Those that do not take it are cut
// in time for the steps behind this one; what is theirs comes again.
func (b *server) closeClients(ctx context.Context, closing func(context.Context) error) error {
	own, cancel := context.WithTimeout(ctx, clientsTimeout)
	defer cancel()
	err := closing(own)
	if err != nil && own.Err() != nil && ctx.Err() == nil {
		b.log.Warn("clients that did not take what they are owed were cut", "after", clientsTimeout)
		return nil
	}
	return err
}

func (b *server) clientOptions() pulsar.Options {
	o := pulsar.DefaultOptions()
	o.Logger = b.log
	o.MaxMessageSize = int(b.Limits.MessageSize)
	o.Connections, o.ConnectionsPerHost = int(b.Limits.Connections), int(b.Limits.PerAddress)
	o.Advertised, o.AdvertisedTLS = b.advertised()
	o.Authenticator = b.doorway.Authenticator
	o.ServerVersion = "Wayside " + host.ReadBuild().Version
	return o
}

func (b *server) startAdmin(clients *pulsar.Server) error {
	if b.ports.admin == nil && b.ports.adminTLS == nil {
		return nil
	}
	o := admin.DefaultOptions()
	o.Listener, o.TLSListener, o.Secure = b.ports.admin, b.ports.adminTLS, b.secure
	o.Broker, o.Logger = b.broker, b.log
	o.Version, o.KeepMoot = host.ReadBuild().Version, b.Topics.IgnoreUnsupportedPolicies
	o.PulsarPort, o.PulsarTLSPort = portOf(b.ports.pulsar), portOf(b.ports.pulsarTLS)
	o.Advertised, o.AdvertisedTLS = b.advertised()
	o.Clients = clients.Sessions
	o.KnownHost, o.AuthenticateMetrics = b.knownHosts(), b.Auth.Metrics
	o.Backups = b.startBackups()
	o.Uplink, o.Authenticator = &uplinkControl{b}, b.doorway.Authenticator
	o.Health = b.health
	o.Sections = func() admin.Sections { return admin.Sections{Data: new(b.reportData()), Uplink: b.reportUplink()} }
	o.Collectors = append(o.Collectors, b.certificateCollector(), b.dataCollector())
	if b.uplink != nil {
		o.Collectors = append(o.Collectors, newUplinkMetrics(b.uplink.Status))
	}
	server, err := admin.New(o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start admin", b.Listen.Admin, err.Error())
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := server.Serve(context.Background()); err != nil {
			b.died <- err
		}
	}()
	b.push("admin", func(ctx context.Context) error {
		err := server.Close(ctx)
		<-ended
		return err
	})
	return nil
}

// segmentStep is what the size of a segment is a multiple of.
const segmentStep = 4096

// journalSlack is what the journal holds beside the acknowledged data that is to stay
// readable, so that this never has to be moved: a ledger and a segment that go as a whole,
// what comes between two trims, and what frames take.
const journalSlack = 40 << 20

// journalBytes is the size of the journal: never more than an eighth of what the files
// may take.
func journalBytes(keep, limit int64) int64 {
	return min(keep+journalSlack, limit/8)
}
