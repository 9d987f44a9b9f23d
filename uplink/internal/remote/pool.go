package remote

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/prometheus/client_golang/prometheus"

	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/wire"
)

// Config configures a pool. The fields that uplink.Options has too are documented there.
type Config struct {
	URL, Listener string
	Auth          Auth
	Logger        *slog.Logger
	Clock         func() time.Time

	ConnectTimeout, OperationTimeout, KeepAlive time.Duration
	BackoffMin, BackoffMax, RefusedBackoffMax   time.Duration
	ReconnectsPerMinute                         int
	ReconnectWindow                             time.Duration

	// ClientMemory is how many bytes of messages the official client may hold.
	ClientMemory int64
	// DataCap counts the connections, and prevents new ones while it blocks the link. It may be nil.
	DataCap *datacap.Controller
}

// A runner starts goroutines that its owner waits for. *sync.WaitGroup is one.
type runner interface{ Go(func()) }

// Auth is how the uplink proves who it is, and whom it trusts. At most one of Token, Basic,
// OAuth2 and Certificate is set. Functions are called again for each connection, so that
// renewed files take effect. What they return is kept out of logs, status and errors.
type Auth struct {
	Token func() (string, error)
	Basic func() (user, password string, err error)
	// OAuth2 gets tokens from an issuer.
	OAuth2 *OAuth2
	// Certificate is the client's certificate with its key.
	Certificate func() (*tls.Certificate, error)
	// Roots are PEM certificates that are trusted instead of the system's; nil for those.
	Roots func() ([]byte, error)
	// ServerName is what the cloud's certificate has to be for, and what a proxy on the way
	// is told (SNI). "" for the host that is dialled.
	ServerName string
}

// OAuth2 are client credentials. Issuer may be "", then the key names it.
type OAuth2 struct {
	Issuer, Audience, Scope string
	// Key is a key file as Pulsar's own clients read it: JSON with client_id and client_secret.
	Key func() ([]byte, error)
}

// Pool is the way to the cloud that all topics share: one client of the official
// library, and its successor when it has gone silent.
type Pool struct {
	cfg        *Config
	Breaker    *CircuitBreaker
	compressor *sharedCompressor
	auth       *authProvider
	log        *logDeduper
	wg         runner         // of clients being closed
	meter      *datacap.Meter // nil for none

	hosts []string     // of the service URL
	host  atomic.Int32 // index of the preferred host: the last one that worked

	preflightMu    sync.Mutex
	preflightAt    time.Time   // when that was last tried, guarded by proving
	preflightErr   error       // to that, guarded by proving
	needsPreflight atomic.Bool // nobody knows whether the cloud lets us in

	mu      sync.Mutex
	current *client
	hint    string    // what the client's log last said about the connection
	hintAt  time.Time // and when
	denied  bool      // the hint speaks of credentials

	failedOver time.Time // when FailOver last changed the host, guarded by mu
}

// client is one client of the official library with those who use it.
type client struct {
	pulsar.Client
	pool           *Pool
	sendErrors     *sendErrorRouter
	host           int // index in link.hosts
	createdAt      time.Time
	roots          []byte       // that it trusts
	rootsCheckedAt time.Time    // whether these are still the ones, guarded by link.mu
	leaked         atomic.Int64 // bytes of its memory limit that never come back
	refs           int          // guarded by link.mu
	retired        bool         // guarded by link.mu
}

// NewPool returns a pool that has no connection yet. config.URL must be valid. Producers and
// clients are closed in the background, on goroutines that wg starts.
func NewPool(config Config, wg runner) *Pool {
	o := &config
	l := &Pool{cfg: o, Breaker: newCircuitBreaker(o), auth: newAuthProvider(o), compressor: newSharedCompressor(), wg: wg}
	l.hosts, _ = Hosts(o.URL) // callers have validated the URL
	if o.DataCap != nil {
		l.meter = o.DataCap.Meter()
	}
	l.needsPreflight.Store(true)
	l.log = newLogDeduper(o.Logger, l.onClientLog, l.auth.redact)
	l.log.onConnected = l.onConnected
	return l
}

// OnConnected is told of each new connection of the client, so that the meter knows one that
// ends soon.
func (l *Pool) onConnected() { _ = l.meter.Poll() }

// acquire returns the client, made if need be. release gives it back.
func (l *Pool) acquire() (*client, error) {
	if l.cfg.DataCap != nil {
		if b := l.cfg.DataCap.Blocked(); b != nil {
			return nil, errors.New(b.Reason)
		}
	}
	if err := l.preflight(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	host := int(l.host.Load())
	if l.current != nil && l.current.host != host {
		l.current.retireLocked()
	}
	if l.current != nil {
		l.current.checkRootsLocked()
	}
	if l.current == nil {
		roots, err := l.auth.roots()
		if err != nil {
			return nil, err
		}
		refusals := new(sendErrorRouter)
		made, err := l.dial(host, roots, refusals)
		if err != nil {
			return nil, err
		}
		l.current = &client{Client: made, pool: l, sendErrors: refusals, host: host, createdAt: time.Now(), roots: roots, rootsCheckedAt: time.Now()}
	}
	l.current.refs++
	return l.current, nil
}

// dial makes a client; nothing goes over the link yet.
func (l *Pool) dial(host int, roots []byte, refusals *sendErrorRouter) (pulsar.Client, error) {
	transport, err := l.auth.tlsConfig(roots)
	if err != nil {
		return nil, err
	}
	return pulsar.NewClient(pulsar.ClientOptions{
		URL:               l.hostURL(host),
		ListenerName:      l.cfg.Listener,
		Authentication:    l.auth,
		TLSConfig:         transport,
		ConnectionTimeout: l.cfg.ConnectTimeout, // none by default
		OperationTimeout:  l.cfg.OperationTimeout,
		KeepAliveInterval: l.cfg.KeepAlive,
		MemoryLimitBytes:  l.cfg.ClientMemory,
		Logger:            &slogAdapter{out: l.log, sendErrors: refusals},
		// Nobody reads the client's metrics, and a second client may not share them.
		MetricsRegisterer:  prometheus.NewRegistry(),
		MetricsCardinality: pulsar.MetricsCardinalityNone,
		Description:        "wayside",
	})
}

// release gives a client back. A retired one is closed by the last who does.
func (c *client) release() {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	c.refs--
	c.closeUnusedLocked()
}

// retire lets nobody use a client any more: its connection is dead, and the pool would
// go on handing it out until it notices by itself.
func (c *client) retire() {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	c.retireLocked()
}

// checkRootsLocked retires a client when other certificates are to be trusted now.
func (c *client) checkRootsLocked() {
	if time.Since(c.rootsCheckedAt) < time.Second {
		return
	}
	c.rootsCheckedAt = time.Now()
	if now, err := c.pool.auth.roots(); err == nil && !bytes.Equal(now, c.roots) {
		c.retireLocked()
	}
}

func (c *client) retireLocked() {
	if c.pool.current == c {
		c.pool.current = nil
	}
	c.retired = true
	c.closeUnusedLocked()
}

func (c *client) isRetired() bool {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	return c.retired
}

// closeUnusedLocked closes in the background: it may wait for a peer that is gone.
func (c *client) closeUnusedLocked() {
	if c.retired && c.refs == 0 {
		c.pool.wg.Go(c.Close)
	}
}

// addLeaked counts bytes that a closed producer took with it: the client never gives them
// back to its memory limit. When they have become much the client is replaced.
func (c *client) addLeaked(bytes int64) {
	if c.leaked.Add(bytes) > c.pool.cfg.ClientMemory/2 {
		c.retire()
	}
}

// OnTimeout is told that an answer has not come. If nothing else has since then either,
// the client's connection is taken for dead.
func (l *Pool) OnTimeout(since time.Time) {
	if !l.Breaker.NoReceiptSince(since) {
		return
	}
	l.mu.Lock()
	c := l.current
	l.mu.Unlock()
	if c != nil && c.createdAt.Before(since) {
		l.needsPreflight.Store(true) // the official client would wait for an answer as long as between two PINGs
		c.retire()
	}
}

// Disconnect ends the link when nobody uses it any more.
func (l *Pool) Disconnect() {
	l.mu.Lock()
	c := l.current
	l.mu.Unlock()
	if c != nil {
		c.retire()
	}
}

// onClientLog reads the client's log for what its errors keep to themselves.
func (l *Pool) onClientLog(line string, cause error) {
	hint, denied := "", false
	switch {
	case strings.HasPrefix(line, "Failed to establish connection with broker: "):
		hint = strings.Trim(strings.TrimPrefix(line, "Failed to establish connection with broker: "), "'")
		if denied = mentionsCredentials(hint); denied {
			hint = describeServerError("AuthenticationError") + " (" + FirstLine(hint) + ")" + l.auth.validityHint()
		}
	case cause != nil && (strings.HasPrefix(line, "Failed to connect to broker") || strings.HasPrefix(line, "Failed to configure TLS") ||
		strings.HasPrefix(line, "Failed to perform initial handshake") || line == "Failed to load auth credentials"):
		hint = cause.Error()
		if e := l.explain(cause, "the cloud"); e.refused {
			hint, denied = e.text, true
		}
	case strings.HasPrefix(line, "Detected stale connection"):
		hint = "the connection has gone silent"
	default:
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hint, l.hintAt, l.denied = l.auth.redact(FirstLine(hint)), time.Now(), denied
}

func mentionsCredentials(text string) bool {
	text = strings.ToLower(text)
	for _, word := range []string{"authent", "token", "credential", "password", "certificate"} {
		if strings.Contains(text, word) {
			return true
		}
	}
	return false
}

// Describe says in plain words what has failed that began at since, and whether the cloud does
// not accept us, or we it.
func (l *Pool) Describe(err error, since time.Time) (reason string, denied bool) {
	hint, denied := l.HintSince(since)
	if name, _ := ParseServerError(err.Error()); denied && name == "" {
		return hint, true
	}
	return l.auth.redact(DescribeError(err, hint)), Classify(err) == ClassCredentials
}

// HintSince is what the log said about the connection since then. If that was about
// credentials or certificates, it is a whole sentence.
func (l *Pool) HintSince(t time.Time) (text string, denied bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hintAt.Before(t) {
		return "", false
	}
	return l.hint, l.denied
}

// OpenFailed tells the gate why a producer or consumer could not be created, and says what
// that means for its topic: what most bounds the pause, 0 if the gate alone decides. What
// the cloud itself says concerns this topic; all else concerns the link.
func (l *Pool) OpenFailed(err error, since, now time.Time) (state api.State, reason string, most time.Duration) {
	reason, denied := l.Describe(err, since)
	name, _ := ParseServerError(err.Error())
	kind := Classify(err)
	switch {
	case denied:
		l.Breaker.OnFailure(now, since, true, reason)
		return api.Refused, reason, 0
	case kind == ClassRefused || kind == ClassPoison:
		l.Breaker.OnInconclusive()
		return api.Refused, reason, l.cfg.RefusedBackoffMax
	case name != "" || strings.Contains(err.Error(), "server error"):
		l.Breaker.OnInconclusive()
		return api.BackingOff, reason, l.cfg.BackoffMax
	}
	if own := (*connectError)(nil); !errors.As(err, &own) { // knock has tried every host already
		l.failOver(since)
	}
	if strings.Contains(err.Error(), "timed out") {
		l.OnTimeout(since)
	}
	if errors.Is(err, context.DeadlineExceeded) { // of the client's own tries
		l.needsPreflight.Store(true)
	}
	l.Breaker.onUnreachable(now, since, reason)
	return api.BackingOff, reason, 0
}

// PartitionCount asks the cloud how many partitions a topic has. It returns 0 for a topic that is
// not partitioned or does not exist.
func (l *Pool) PartitionCount(topic string) (int, error) {
	c, err := l.acquire()
	if err != nil {
		return 0, err
	}
	defer c.release()
	names, err := c.TopicPartitions(topic)
	if err != nil || len(names) == 1 && names[0] == topic {
		return 0, err
	}
	return len(names), nil
}

// Redact removes the credentials that were sent to the cloud from text.
func (l *Pool) Redact(text string) string { return l.auth.redact(text) }

// CredentialInfo describes the token or certificate that was last presented to the cloud.
func (l *Pool) CredentialInfo() CredentialInfo { return l.auth.currentInfo() }

// ZstdEncoder returns the encoder that all producers share.
func (l *Pool) ZstdEncoder() (*wire.ZstdEncoder, error) { return l.compressor.encoder() }

// Hosts returns the host:port addresses of a pulsar:// or pulsar+ssl:// service
// URL, in order. Hosts are separated by commas or semicolons. A host without a
// port gets 6650, or 6651 with TLS. Any other URL is an error.
func Hosts(serviceURL string) ([]string, error) {
	scheme, list, _ := strings.Cut(serviceURL, "://")
	port := map[string]string{"pulsar": "6650", "pulsar+ssl": "6651"}[scheme]
	invalid := fmt.Errorf("%q is not a URL such as pulsar://HOST:PORT or pulsar+ssl://HOST:PORT", serviceURL)
	if port == "" {
		return nil, invalid
	}
	var hosts []string
	for host := range strings.SplitSeq(strings.ReplaceAll(strings.TrimRight(list, "/"), ";", ","), ",") {
		u, err := url.Parse("//" + host)
		if err != nil || u.Host != host || u.Hostname() == "" {
			return nil, invalid
		}
		if u.Port() == "" {
			host = net.JoinHostPort(u.Hostname(), port)
		}
		if _, _, err := net.SplitHostPort(host); err != nil {
			return nil, invalid
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

// hostURL is the service URL of one of l.hosts.
//
// The official client is only ever given one host. With several it takes the
// next one for each connection, whether or not that host works: behind a proxy,
// the lookup goes to the live host and the producer to the dead one, every time.
func (l *Pool) hostURL(host int) string {
	scheme, _, _ := strings.Cut(l.cfg.URL, "://")
	return scheme + "://" + l.hosts[host]
}

// FailOver makes the next connection prefer the next host after a request that
// began at since has failed. It covers hosts that accept connections but cannot
// serve them. It does nothing while receipts still arrive, and acts only once for
// requests that failed together.
func (l *Pool) failOver(since time.Time) {
	if len(l.hosts) < 2 || !l.Breaker.NoReceiptSince(since) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.current; c != nil && since.After(l.failedOver) {
		l.failedOver = time.Now()
		l.host.Store(int32((c.host + 1) % len(l.hosts)))
		l.needsPreflight.Store(true)
		c.retireLocked()
	}
}
