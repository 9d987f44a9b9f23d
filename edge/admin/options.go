package admin

import (
	"log/slog"
	"net"
	"time"

	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/health"
	"wayside/edge/admin/metrics"
	"wayside/edge/admin/rest"
	"wayside/edge/broker"
)

// Options configure a Server. DefaultOptions fills in what has a usual value; Listener
// and Broker come from the caller.
type Options struct {
	// Listener and TLSListener are bound already, one of them may be nil; the server closes
	// them. Secure makes the second speak TLS: what it accepts has to be a *tls.Conn.
	Listener    net.Listener
	TLSListener net.Listener
	Secure      func(net.Listener) net.Listener
	Broker      *broker.Broker
	Logger      *slog.Logger
	Clock       func() time.Time // wall clock; uptime does not come from it

	Cluster string // the one cluster that this broker knows, and a label of all metrics
	Version string // of this program, shown by the status

	// PulsarPort and PulsarTLSPort are those of the Pulsar listeners, 0 for none. With
	// Advertised empty, lookups answer with the host that the client dialled and these
	// ports, so that it stays on an address that works for it. Advertised is a host,
	// HOST:PORT of the plain Pulsar listener, or a whole pulsar:// URL, that is answered
	// instead; AdvertisedTLS is a whole pulsar+ssl:// URL, or empty as well.
	PulsarPort    int
	PulsarTLSPort int
	Advertised    string
	AdvertisedTLS string

	// Authenticator tells who asks. With nil everybody may do everything.
	Authenticator edge.Authenticator
	// AuthenticateMetrics makes /metrics require valid credentials of any role. It has no
	// effect without an Authenticator.
	AuthenticateMetrics bool
	// KnownHost reports whether a lowercase DNS name is one of this broker's. Requests without
	// credentials are refused unless their Host header is such a name, localhost or an IP
	// literal. Nil knows no names. It is called from any goroutine.
	KnownHost func(name string) bool

	// IgnoreUnsupportedPolicies has policies of tiers and groups of storage nodes, and values of a setting that
	// mean nothing, kept and told back as a Pulsar without such things does. Else they are refused.
	IgnoreUnsupportedPolicies bool

	MaxBody        int64         // bytes of a request's body
	HeaderTimeout  time.Duration // for a request's head to come in
	ReadTimeout    time.Duration // for head and body
	RequestTimeout time.Duration // for the work on it: waits for disk and commits end
	IdleTimeout    time.Duration // a connection without requests is closed after it
	Connections    int           // at once on each listener; shared among hosts as edge.Admission does

	// Up to MetricsTopics topics have metrics of their own, above it sums per namespace
	// stand for them. Up to MetricsSubscriptions durable subscriptions have too, as long
	// as the topics have, above it none. So a scrape stays small whatever the devices do.
	MetricsTopics        int
	MetricsSubscriptions int
	StatusTopics         int // topics named in the status, those with the largest backlog

	// Clients is the number of connected Pulsar clients now, nil if nobody counts.
	Clients func() int
	// Sections supplies the optional parts of the status. It may be nil, and is called concurrently.
	Sections func() console.Sections
	// Health supplies the problems that decide health. If it is nil, the broker's own are used.
	Health health.Source
	// Collectors are further metrics. Their names begin with wayside_, or are Pulsar's.
	Collectors []metrics.Collector
	// Routes are additional endpoints, such as those of the uplink.
	Routes []rest.Route
}

// DefaultOptions are the values of an installation that configures nothing.
func DefaultOptions() Options {
	return Options{
		Logger:               slog.New(slog.DiscardHandler),
		Clock:                time.Now,
		Cluster:              "standalone",
		Version:              "unknown",
		PulsarPort:           6650,
		MaxBody:              1 << 20,
		HeaderTimeout:        5 * time.Second,
		ReadTimeout:          10 * time.Second,
		RequestTimeout:       30 * time.Second,
		IdleTimeout:          30 * time.Second,
		Connections:          64,
		MetricsTopics:        100,
		MetricsSubscriptions: 500,
		StatusTopics:         20,
	}
}
