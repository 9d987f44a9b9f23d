package uplink

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"wayside/edge"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
)

// Options configure an Uplink. DefaultOptions fills in all but URL, EdgeID and Routes.
type Options struct {
	// URL of the cloud, pulsar://HOST:PORT or pulsar+ssl://HOST:PORT; several hosts are
	// separated by commas.
	URL string
	// EdgeID names this device to the cloud, 1 to 256 bytes. Two devices with one id
	// lose each other's data. A change of it begins new producer names.
	EdgeID string
	// Cluster names the cloud in status and metrics.
	Cluster string
	// Listener is the name of the cloud's advertised listener to ask for, "" for its
	// default.
	Listener string
	// SelfAddresses are the host:port addresses under which this broker is reached, by which
	// routes that lead back to it are told.
	SelfAddresses []string
	Routes        []Route
	// Downlinks are cloud topics that come down to local ones.
	Downlinks []Downlink
	Auth      Auth

	Logger *slog.Logger
	// Clock is the wall clock, for ages in status.
	Clock func() time.Time

	// OnStateChange, if not nil, is called when a topic or downlink begins or stops failing, so that the
	// caller can look at Status. The uplink logs such changes only at DEBUG. It must not block.
	OnStateChange func()

	// RateLimit is in bytes per second over all topics, measured before compression;
	// 0 for none. SetRateLimit changes it.
	RateLimit int64

	// DataCap bounds what goes over the link, and when. SetDataCap changes it.
	DataCap DataCap
	// Descriptors visits every open file descriptor of this process, by which its connections
	// to the cloud are found and counted. nil counts nothing, and allows no Tariff.Budget.
	Descriptors func(visit func(fd int)) error

	// Bounds of each topic's window: what is sent and not yet confirmed.
	WindowMessages int
	WindowBytes    int
	// A batch has at most BatchMessages, and aims at BatchBytes before compression. One of unlike messages may have twice
	// that, or 192 KiB.
	BatchMessages int
	BatchBytes    int
	// MaxMessageSize is the largest message that the local broker accepts, in bytes.
	MaxMessageSize int
	// MaxUncompressedSize is the most bytes that an entry is decompressed to. A larger one is
	// dead-lettered.
	MaxUncompressedSize int

	// ReceiptTimeout is how long a topic waits for a receipt, beyond the time that the
	// bytes ahead take, before it gives its producer up.
	ReceiptTimeout time.Duration
	// ConnectTimeout bounds a TCP connection, OperationTimeout every other request.
	ConnectTimeout, OperationTimeout time.Duration
	// KeepAlive is between PINGs to the cloud; twice as long without a word ends the
	// connection.
	KeepAlive time.Duration
	// Pauses between tries are drawn from a bound that doubles from BackoffMin up to
	// BackoffMax, or RefusedBackoffMax when the cloud answers and refuses.
	BackoffMin, BackoffMax, RefusedBackoffMax time.Duration
	// After ReconnectsPerMinute connections in ReconnectWindow, which is a minute except in tests, the
	// pauses are long at once: three quarters of what they may be, or more. 0 for no limit.
	ReconnectsPerMinute int
	ReconnectWindow     time.Duration
	// PartitionCheckInterval is after how long the partitions of a target that has some are counted again.
	PartitionCheckInterval time.Duration
	// DedupWindow is how long the cloud remembers for certain what a producer that is away has
	// sent. After a longer absence the end of its topic is read back, if something was on its way.
	DedupWindow time.Duration
	// ChunkTimeout is how long the rest of a message in chunks is waited for.
	ChunkTimeout time.Duration
	// GapInterval is how often the cloud is told at most of messages that it will not get.
	GapInterval time.Duration
	// IdleTimeout is after how long without messages a topic closes its producer.
	IdleTimeout time.Duration
	// MaxProducers limits the producers that topics have open in the cloud, at least 1.
	// When more topics have a backlog, each keeps its producer for ProducerTurn.
	MaxProducers int
	ProducerTurn time.Duration

	// Store keep what a person has paused, and which routes there were; nil keeps nothing.
	Store edge.KV
}

type (
	// Route says which local topics are forwarded to which cloud topics, and how.
	Route = route.Route
	// Forward selects the messages of a topic that a route forwards.
	Forward = route.Forward
	// Compression is how a route compresses what it sends.
	Compression = route.Compression
	// Order is the order in which a route sends after an outage.
	Order = route.Order
	// Provenance selects the properties that a route adds to each message.
	Provenance = route.Provenance
	// Downlink says which cloud topic is copied to which local topic.
	Downlink = route.Downlink
	// Start is where a downlink begins in a cloud topic on which it has no subscription yet.
	Start = route.Start
	// DataCap limits the bytes per month on the link, and the times of day at which it is used.
	DataCap = datacap.Limits
	// Auth holds the credentials for the cloud, and the certificates to trust.
	Auth = remote.Auth
	// OAuth2 configures the OAuth 2.0 client credentials flow.
	OAuth2 = remote.OAuth2
	// CredentialInfo describes the token or certificate that was presented to the cloud.
	CredentialInfo = remote.CredentialInfo
	// ProbeResult is the result of [Probe].
	ProbeResult = remote.ProbeResult
)

// The values of the fields of [Route] and [Downlink]. The first of each group is the default.
const (
	ForwardStored       = route.ForwardStored       // every stored message
	ForwardAcknowledged = route.ForwardAcknowledged // what Route.Subscription has acknowledged, in order

	CompressionNone = route.CompressionNone
	CompressionLZ4  = route.CompressionLZ4
	CompressionZstd = route.CompressionZstd

	OrderFIFO      = route.OrderFIFO      // all messages in order
	OrderLiveFirst = route.OrderLiveFirst // new messages at once, and the backlog beside them

	ProvenanceID   = route.ProvenanceID   // the topic's incarnation ID and the message's index
	ProvenanceNone = route.ProvenanceNone // nothing
	ProvenanceFull = route.ProvenanceFull // also the device, topic, entry, publish time and producer

	StartLatest   = route.StartLatest   // with the next message that is published
	StartEarliest = route.StartEarliest // with the oldest message that the cloud has
)

// MinDataCap is the smallest DataCap.Monthly, in bytes.
const MinDataCap = datacap.MinMonthly

// The window by default. A wider one is for what goes up.
const (
	defaultWindowMessages = 600
	defaultWindowBytes    = 192 << 10
)

// downlinkWindowMessages and downlinkWindowBytes bound what a downlink has on its way here.
func (o *Options) downlinkWindowMessages() int { return min(o.WindowMessages, defaultWindowMessages) }

func (o *Options) downlinkWindowBytes() int { return min(o.WindowBytes, defaultWindowBytes) }

// DefaultOptions are the values of an installation that configures nothing.
func DefaultOptions() Options {
	return Options{
		Cluster:                "cloud",
		Logger:                 slog.New(slog.DiscardHandler),
		Clock:                  time.Now,
		WindowMessages:         defaultWindowMessages,
		WindowBytes:            defaultWindowBytes,
		BatchMessages:          100,
		BatchBytes:             32 << 10,
		MaxMessageSize:         5 << 20,
		MaxUncompressedSize:    8 << 20,
		ReceiptTimeout:         20 * time.Second,
		ConnectTimeout:         5 * time.Second,
		OperationTimeout:       10 * time.Second,
		KeepAlive:              30 * time.Second,
		BackoffMin:             time.Second,
		BackoffMax:             7 * time.Second, // a cloud that is back is of use within ten, loading of the topic included
		RefusedBackoffMax:      5 * time.Minute,
		ReconnectsPerMinute:    10,
		ReconnectWindow:        time.Minute,
		PartitionCheckInterval: 5 * time.Minute,
		DedupWindow:            5 * time.Hour,
		ChunkTimeout:           time.Minute,
		GapInterval:            time.Minute,
		IdleTimeout:            2 * time.Minute,
		MaxProducers:           128,
		ProducerTurn:           10 * time.Second,
	}
}

// clientMemory is what the official client may hold of all topics together, in bytes;
// beyond it a send waits. Half of it, which is never lost to closed producers, has room for the widest window.
func (o *Options) clientMemory() int64 { return max(4<<20, 3*int64(o.WindowBytes)*flow.MaxGrowth) }

// maxEdgeID bounds EdgeID in bytes.
const maxEdgeID = 256

func (o *Options) validate() error {
	_, err := Hosts(o.URL)
	var errs []error
	wrong := func(bad bool, format string, args ...any) {
		if bad {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	wrong(err != nil, "url: %w", err)
	wrong(o.EdgeID == "" || len(o.EdgeID) > maxEdgeID, "edge id: %d bytes long, 1 to %d are possible", len(o.EdgeID), maxEdgeID)
	wrong(o.MaxProducers < 1, "MaxProducers must be at least 1, got %d", o.MaxProducers)
	wrong(o.RateLimit < 0, "rate limit: %d is below zero", o.RateLimit)
	wrong(o.BatchMessages < 1 || o.BatchMessages > o.WindowMessages, "batch of %d messages in a window of %d", o.BatchMessages, o.WindowMessages)
	wrong(o.BatchBytes < 1 || o.BatchBytes > o.WindowBytes, "batch of %d bytes in a window of %d", o.BatchBytes, o.WindowBytes)
	for _, d := range []time.Duration{o.ReceiptTimeout, o.ConnectTimeout, o.OperationTimeout, o.KeepAlive,
		o.BackoffMin, o.BackoffMax, o.RefusedBackoffMax, o.PartitionCheckInterval, o.DedupWindow, o.ChunkTimeout, o.GapInterval, o.IdleTimeout, o.ProducerTurn} {
		wrong(d <= 0, "a time of %v", d)
	}
	if err := o.DataCap.Validate(); err != nil {
		errs = append(errs, err)
	}
	wrong(o.DataCap.Monthly > 0 && o.Descriptors == nil, "budget: nothing counts what goes over the link")
	ways := 0
	for _, set := range []bool{o.Auth.Token != nil, o.Auth.Basic != nil, o.Auth.OAuth2 != nil, o.Auth.Certificate != nil} {
		if set {
			ways++
		}
	}
	wrong(ways > 1, "auth: %d ways at once", ways)
	return errors.Join(errs...)
}

// grace is how long a stop waits for goroutines once it no longer waits for receipts.
func (o *Options) grace() time.Duration { return o.BackoffMin }

// ValidateRoutes checks o.Routes and o.Downlinks, and returns an error with one line for each
// problem. It also uses o.EdgeID, and o.URL and o.SelfAddresses to detect loops, but does not
// validate them.
func ValidateRoutes(o Options) error {
	_, err := o.routeTable(o.Routes)
	return err
}

// routeTable compiles routes together with o.Downlinks.
func (o *Options) routeTable(routes []Route) (*route.Table, error) {
	return route.Parse(o.EdgeID, routes, o.Downlinks, o.pointsToSelf())
}

// pointsToSelf reports whether the service URL names this broker.
func (o *Options) pointsToSelf() bool {
	hosts, _ := Hosts(o.URL) // none for an invalid URL
	return slices.ContainsFunc(hosts, func(host string) bool { return slices.Contains(o.SelfAddresses, host) })
}

// LinkConfig returns the settings of the connection pool.
func (o *Options) poolConfig() remote.Config {
	return remote.Config{
		URL: o.URL, Listener: o.Listener, Auth: o.Auth, Logger: o.Logger, Clock: o.Clock,
		ConnectTimeout: o.ConnectTimeout, OperationTimeout: o.OperationTimeout, KeepAlive: o.KeepAlive,
		BackoffMin: o.BackoffMin, BackoffMax: o.BackoffMax, RefusedBackoffMax: o.RefusedBackoffMax,
		ReconnectsPerMinute: o.ReconnectsPerMinute, ReconnectWindow: o.ReconnectWindow, ClientMemory: o.clientMemory(),
	}
}
