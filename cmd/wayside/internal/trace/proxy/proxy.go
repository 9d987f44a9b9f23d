package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"

	"wayside/edge/frontend/tap"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

const (
	dialTimeout    = 10 * time.Second
	maxFrame       = 128 << 20 // bytes; brokers allow 5 MiB by default
	maxConnections = 1000      // further ones wait
)

// Options configures a Proxy.
type Options struct {
	To      string      // pulsar://HOST:PORT or pulsar+ssl://HOST:PORT
	TLS     *tls.Config // for pulsar+ssl; may be nil
	Faults  []Fault     // the first that applies to a frame is used
	Seed    uint64      // for faults with a percentage
	Payload bool        // see tap.Options

	// Record receives the records, one at a time. An error ends Serve.
	Record func(tap.Record) error
	// Warn receives the reasons why clients were not connected, one at a time.
	Warn func(error)
}

// Proxy forwards the connections of Pulsar clients.
type Proxy struct {
	opts    Options
	service string // HOST:PORT of Options.To
	secure  bool

	// Set by Serve.
	start time.Time
	stop  context.CancelCauseFunc

	mu        sync.Mutex // also serializes the callbacks
	failed    bool       // Record has returned an error
	injectors []injector
	brokers   map[string]string // for each broker in a lookup response, the address to dial
}

// New returns a proxy. It fails if Options.To is invalid.
func New(o Options) (*Proxy, error) {
	p := &Proxy{opts: o, service: hostPort(o.To), secure: strings.HasPrefix(o.To, "pulsar+ssl://"), brokers: map[string]string{}}
	if p.service == "" {
		return nil, errors.New("expected pulsar://HOST:PORT or pulsar+ssl://HOST:PORT")
	}
	for i, f := range o.Faults {
		p.injectors = append(p.injectors, injector{Fault: f, random: rand.New(rand.NewPCG(o.Seed, uint64(i)))})
	}
	return p, nil
}

// hostPort returns the address in a service URL with one host, or "" if it is not such a URL.
func hostPort(serviceURL string) string {
	u, err := url.Parse(serviceURL)
	switch {
	case err != nil, u.Hostname() == "", strings.Contains(u.Host, ","), u.Scheme != "pulsar" && u.Scheme != "pulsar+ssl":
		return ""
	case u.Port() != "":
		return u.Host
	case u.Scheme == "pulsar":
		return net.JoinHostPort(u.Hostname(), "6650")
	}
	return net.JoinHostPort(u.Hostname(), "6651")
}

// Check returns an error if the broker does not accept a connection.
func (p *Proxy) Check(ctx context.Context) error {
	conn, err := p.dial(ctx, p.service)
	if err != nil {
		return err
	}
	return conn.Close()
}

func (p *Proxy) dial(ctx context.Context, address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: dialTimeout}
	if p.secure {
		return (&tls.Dialer{NetDialer: dialer, Config: p.opts.TLS}).DialContext(ctx, "tcp", address)
	}
	return dialer.DialContext(ctx, "tcp", address)
}

// Serve forwards the connections of l until ctx ends, l fails or Options.Record fails, and returns
// that cause. It closes l and all connections before it returns. Call it once.
func (p *Proxy) Serve(ctx context.Context, l net.Listener) error {
	ctx, p.stop = context.WithCancelCause(ctx)
	p.start = time.Now()
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		defer l.Close()
		tick := time.NewTicker(tap.TickInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				p.record(tap.Record{Kind: tap.KindTick})
			case <-ctx.Done():
				return
			}
		}
	})
	slots := make(chan struct{}, maxConnections)
	for id := uint64(1); ; id++ {
		slots <- struct{}{} // all connections end with ctx
		client, err := l.Accept()
		if err != nil {
			p.stop(fmt.Errorf("accept: %w", err))
			return context.Cause(ctx)
		}
		running.Go(func() {
			(&link{proxy: p, id: id, client: client}).run(ctx)
			<-slots
		})
	}
}

func (p *Proxy) record(r tap.Record) {
	r.Redact()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failed {
		return
	}
	r.Millis = time.Since(p.start).Milliseconds()
	if err := p.opts.Record(r); err != nil {
		p.failed = true
		p.stop(err)
	}
}

// faultFor counts a frame and returns its fault, or the zero value.
func (p *Proxy) faultFor(s *wire.Summary) (f Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range p.injectors {
		if in := &p.injectors[i]; !s.Malformed && in.applies(s.Command) && f.action == "" {
			f = in.Fault
		}
	}
	return f
}

// route returns the address to dial for a connection that begins with frame.
func (p *Proxy) route(frame []byte) (string, error) {
	c, err := decode(frame)
	broker := c.GetConnect().GetProxyToBrokerUrl()
	if err != nil || broker == "" { // the broker reports a malformed frame
		return p.service, nil
	}
	if strings.Contains(broker, "://") {
		broker = hostPort(broker)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	address, ok := p.brokers[broker]
	if !ok {
		return "", fmt.Errorf("the client asks for the broker %.256q, which no lookup through this proxy has named", broker)
	}
	return address, nil
}

// keepClient rewrites the frames that would send a client to another address.
func (p *Proxy) keepClient(frame []byte) []byte {
	c, err := decode(frame)
	if err != nil {
		return frame
	}
	switch r := c.GetLookupTopicResponse(); {
	case r != nil:
		plain, secure := hostPort(r.GetBrokerServiceUrl()), hostPort(r.GetBrokerServiceUrlTls())
		named, address := cmp.Or(plain, secure), plain
		if p.secure {
			address = secure
		}
		if r.GetProxyThroughServiceUrl() || address == "" {
			address = p.service
		}
		if named == "" {
			return frame
		}
		r.BrokerServiceUrl, r.ProxyThroughServiceUrl = new("pulsar://"+named), new(true)
		p.mu.Lock()
		p.brokers[named] = address
		p.mu.Unlock()
	case c.CloseProducer != nil: // without an assigned broker, the client looks the topic up
		c.CloseProducer.AssignedBrokerServiceUrl, c.CloseProducer.AssignedBrokerServiceUrlTls = nil, nil
	case c.CloseConsumer != nil:
		c.CloseConsumer.AssignedBrokerServiceUrl, c.CloseConsumer.AssignedBrokerServiceUrlTls = nil, nil
	}
	if rewritten, err := wire.AppendCommand(nil, c); err == nil {
		return rewritten
	}
	return frame
}

func decode(frame []byte) (*pulsarpb.BaseCommand, error) {
	f, err := wire.SplitFrame(frame)
	if err != nil {
		return nil, err
	}
	return wire.Decode(f.CommandBytes)
}
