package uplink

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/prometheus/client_golang/prometheus"

	"wayside/uplink/api"
	"wayside/wire"
)

// linkConfig configures a pool. The fields that uplink.Options has too are documented there.
type linkConfig struct {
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
	DataCap *capController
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

// link is the way to the cloud that all topics share: one client of the official
// library, and its successor when it has gone silent.
type link struct {
	o      *linkConfig
	gate   *gate
	packer *packer
	login  *login
	folder *folder
	wg     runner // of clients being closed
	meter  *meter // nil for none

	hosts []string     // of the service URL
	host  atomic.Int32 // index of the preferred host: the last one that worked

	proving sync.Mutex
	knocked time.Time   // when that was last tried, guarded by proving
	answer  error       // to that, guarded by proving
	doubted atomic.Bool // nobody knows whether the cloud lets us in

	mu      sync.Mutex
	current *client
	hint    string    // what the client's log last said about the connection
	hintAt  time.Time // and when
	denied  bool      // the hint speaks of credentials

	failedOver time.Time // when failOver last changed the host, guarded by mu
}

// client is one client of the official library with those who use it.
type client struct {
	pulsar.Client
	link     *link
	refusals *sendErrors
	host     int // index in link.hosts
	born     time.Time
	roots    []byte       // that it trusts
	asked    time.Time    // whether these are still the ones, guarded by link.mu
	leaked   atomic.Int64 // bytes of its memory limit that never come back
	refs     int          // guarded by link.mu
	retired  bool         // guarded by link.mu
}

// newLink returns a pool that has no connection yet. config.URL must be valid. Producers and
// clients are closed in the background, on goroutines that wg starts.
func newLink(config linkConfig, wg runner) *link {
	o := &config
	l := &link{o: o, gate: newGate(o), login: newLogin(o), packer: newPacker(), wg: wg}
	l.hosts, _ = Hosts(o.URL) // callers have validated the URL
	if o.DataCap != nil {
		l.meter = o.DataCap.socketMeter()
	}
	l.doubted.Store(true)
	l.folder = newFolder(o.Logger, l.note, l.login.hide)
	l.folder.connected = l.connected
	return l
}

// connected is told of each new connection of the client, so that the meter knows one that
// ends soon.
func (l *link) connected() { _ = l.meter.look() }

// acquire returns the client, made if need be. release gives it back.
func (l *link) acquire() (*client, error) {
	if l.o.DataCap != nil {
		if b := l.o.DataCap.blocked(); b != nil {
			return nil, errors.New(b.reason)
		}
	}
	if err := l.prove(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	host := int(l.host.Load())
	if l.current != nil && l.current.host != host {
		l.current.retireLocked()
	}
	if l.current != nil {
		l.current.renewLocked()
	}
	if l.current == nil {
		roots, err := l.login.roots()
		if err != nil {
			return nil, err
		}
		refusals := new(sendErrors)
		made, err := l.dial(host, roots, refusals)
		if err != nil {
			return nil, err
		}
		l.current = &client{Client: made, link: l, refusals: refusals, host: host, born: time.Now(), roots: roots, asked: time.Now()}
	}
	l.current.refs++
	return l.current, nil
}

// dial makes a client; nothing goes over the link yet.
func (l *link) dial(host int, roots []byte, refusals *sendErrors) (pulsar.Client, error) {
	transport, err := l.login.transport(roots)
	if err != nil {
		return nil, err
	}
	return pulsar.NewClient(pulsar.ClientOptions{
		URL:               l.hostURL(host),
		ListenerName:      l.o.Listener,
		Authentication:    l.login,
		TLSConfig:         transport,
		ConnectionTimeout: l.o.ConnectTimeout, // none by default
		OperationTimeout:  l.o.OperationTimeout,
		KeepAliveInterval: l.o.KeepAlive,
		MemoryLimitBytes:  l.o.ClientMemory,
		Logger:            &lines{f: l.folder, refusals: refusals},
		// Nobody reads the client's metrics, and a second client may not share them.
		MetricsRegisterer:  prometheus.NewRegistry(),
		MetricsCardinality: pulsar.MetricsCardinalityNone,
		Description:        "wayside",
	})
}

// release gives a client back. A retired one is closed by the last who does.
func (c *client) release() {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	c.refs--
	c.closeUnusedLocked()
}

// retire lets nobody use a client any more: its connection is dead, and the pool would
// go on handing it out until it notices by itself.
func (c *client) retire() {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	c.retireLocked()
}

// renewLocked retires a client when other certificates are to be trusted now.
func (c *client) renewLocked() {
	if time.Since(c.asked) < time.Second {
		return
	}
	c.asked = time.Now()
	if now, err := c.link.login.roots(); err == nil && !bytes.Equal(now, c.roots) {
		c.retireLocked()
	}
}

func (c *client) retireLocked() {
	if c.link.current == c {
		c.link.current = nil
	}
	c.retired = true
	c.closeUnusedLocked()
}

func (c *client) isRetired() bool {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	return c.retired
}

// closeUnusedLocked closes in the background: it may wait for a peer that is gone.
func (c *client) closeUnusedLocked() {
	if c.retired && c.refs == 0 {
		c.link.wg.Go(c.Close)
	}
}

// lose counts bytes that a closed producer took with it: the client never gives them
// back to its memory limit. When they have become much the client is replaced.
func (c *client) lose(bytes int64) {
	if c.leaked.Add(bytes) > c.link.o.ClientMemory/2 {
		c.retire()
	}
}

// silent is told that an answer has not come. If nothing else has since then either,
// the client's connection is taken for dead.
func (l *link) silent(since time.Time) {
	if !l.gate.quietSince(since) {
		return
	}
	l.mu.Lock()
	c := l.current
	l.mu.Unlock()
	if c != nil && c.born.Before(since) {
		l.doubted.Store(true) // the official client would wait for an answer as long as between two PINGs
		c.retire()
	}
}

// close ends the link when nobody uses it any more.
func (l *link) close() {
	l.mu.Lock()
	c := l.current
	l.mu.Unlock()
	if c != nil {
		c.retire()
	}
}

// note reads the client's log for what its errors keep to themselves.
func (l *link) note(line string, cause error) {
	hint, denied := "", false
	switch {
	case strings.HasPrefix(line, "Failed to establish connection with broker: "):
		hint = strings.Trim(strings.TrimPrefix(line, "Failed to establish connection with broker: "), "'")
		if denied = speaksOfCredentials(hint); denied {
			hint = wordsOf("AuthenticationError") + " (" + firstLine(hint) + ")" + l.login.refusal()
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
	l.hint, l.hintAt, l.denied = l.login.hide(firstLine(hint)), time.Now(), denied
}

func speaksOfCredentials(text string) bool {
	text = strings.ToLower(text)
	for _, word := range []string{"authent", "token", "credential", "password", "certificate"} {
		if strings.Contains(text, word) {
			return true
		}
	}
	return false
}

// why says in plain words what has failed that began at since, and whether the cloud does
// not accept us, or we it.
func (l *link) why(err error, since time.Time) (reason string, denied bool) {
	hint, denied := l.hintSince(since)
	if name, _ := serverError(err.Error()); denied && name == "" {
		return hint, true
	}
	return l.login.hide(plainWords(err, hint)), classify(err) == credentials
}

// hintSince is what the log said about the connection since then. If that was about
// credentials or certificates, it is a whole sentence.
func (l *link) hintSince(t time.Time) (text string, denied bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hintAt.Before(t) {
		return "", false
	}
	return l.hint, l.denied
}

// openFailed tells the gate why a producer or consumer could not be created, and says what
// that means for its topic: what most bounds the pause, 0 if the gate alone decides. What
// the cloud itself says concerns this topic; all else concerns the link.
func (l *link) openFailed(err error, since, now time.Time) (state api.State, reason string, most time.Duration) {
	reason, denied := l.why(err, since)
	name, _ := serverError(err.Error())
	kind := classify(err)
	switch {
	case denied:
		l.gate.failed(now, since, true, reason)
		return api.Refused, reason, 0
	case kind == refused || kind == poison:
		l.gate.left()
		return api.Refused, reason, l.o.RefusedBackoffMax
	case name != "" || strings.Contains(err.Error(), "server error"):
		l.gate.left()
		return api.BackingOff, reason, l.o.BackoffMax
	}
	if own := (*unwelcome)(nil); !errors.As(err, &own) { // knock has tried every host already
		l.failOver(since)
	}
	if strings.Contains(err.Error(), "timed out") {
		l.silent(since)
	}
	if errors.Is(err, context.DeadlineExceeded) { // of the client's own tries
		l.doubted.Store(true)
	}
	l.gate.missed(now, since, reason)
	return api.BackingOff, reason, 0
}

// partitionCount asks the cloud how many partitions a topic has. It returns 0 for a topic that is
// not partitioned or does not exist.
func (l *link) partitionCount(topic string) (int, error) {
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

// redact removes the credentials that were sent to the cloud from text.
func (l *link) redact(text string) string { return l.login.hide(text) }

// credentialInfo describes the token or certificate that was last presented to the cloud.
func (l *link) credentialInfo() CredentialInfo { return l.login.shown() }

// zstdEncoder returns the encoder that all producers share.
func (l *link) zstdEncoder() (*wire.ZstdEncoder, error) { return l.packer.encoder() }
