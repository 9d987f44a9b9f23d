package wiretest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// ProxyOptions configures a Proxy.
type ProxyOptions struct {
	Target string // host:port of the server
	Listen string // host:port for clients; empty reserves a loopback port until Close
	// Raw forwards bytes without parsing frames, for TLS and other protocols. DropFrames and
	// OnFrame then have no effect, and once a connection has lost data in one direction, all later
	// data in that direction is dropped too.
	Raw bool
	// DropRest applies the same rule without Raw to frames that a mode has dropped. It models TCP,
	// which never delivers data after a gap.
	DropRest bool
	// OnFrame, if not nil, is called for every forwarded frame. It may be called concurrently and
	// must not retain the bytes.
	OnFrame func(d Direction, frame []byte)
}

// Proxy forwards connections to a server and injects faults. It is safe for concurrent use.
type Proxy struct {
	options ProxyOptions
	addr    string // fixed at start, so that it can listen again after Refuse
	release func() // ends the reservation of addr, if the proxy has made one
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex // guards the following fields
	ln      net.Listener
	mode    Mode
	rate    int           // bytes per second for each connection and direction; 0 is unlimited
	changed chan struct{} // closed when mode changes
	links   map[*link]struct{}
	counts  [modes]Counts

	filterMu sync.Mutex // guards and serializes calls of the following functions
	drop     func(Direction, wire.Frame) bool
	refuse   func(wire.Send) *Refusal
}

// StartProxy starts a proxy in mode Pass. It runs until Close.
func StartProxy(o ProxyOptions) (*Proxy, error) {
	release := func() {}
	if o.Listen == "" {
		var err error
		if o.Listen, release, err = Reserve(); err != nil {
			return nil, err
		}
	}

	ln, err := net.Listen("tcp", o.Listen)
	if err != nil {
		release()
		return nil, err
	}

	p := &Proxy{
		options: o, addr: ln.Addr().String(), release: release,
		changed: make(chan struct{}), links: map[*link]struct{}{},
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.mu.Lock()
	defer p.mu.Unlock()

	p.listenLocked(ln)

	return p, nil
}

// Addr returns the host:port for clients. It is the same in all modes.
func (p *Proxy) Addr() string { return p.addr }

// SetMode changes the mode. Leaving Refuse can fail if ProxyOptions.Listen names a port that is not reserved.
func (p *Proxy) SetMode(m Mode) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.ctx.Err() != nil {
		return net.ErrClosed
	}

	if m == Refuse && p.ln != nil {
		err := p.ln.Close()
		p.ln = nil
		if err != nil {
			return err
		}
	}

	if m != Refuse && p.ln == nil {
		ln, err := net.Listen("tcp", p.addr)
		if err != nil {
			return err
		}

		p.listenLocked(ln)
	}

	p.mode = m
	close(p.changed)
	p.changed = make(chan struct{})
	for l := range p.links {
		l.applyMode(m)
	}

	return nil
}

// Mode returns the current mode.
func (p *Proxy) Mode() Mode {
	m, _ := p.state()
	return m
}

// SetRate limits each direction of every connection to bytesPerSecond. Zero removes the limit.
func (p *Proxy) SetRate(bytesPerSecond int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.rate = bytesPerSecond
}

// DropFrames calls drop for each frame, one at a time, and drops the frame if it returns true. The
// connection stays open. The frame's bytes are valid only during the call, which may overwrite them.
// nil removes the filter.
func (p *Proxy) DropFrames(drop func(Direction, wire.Frame) bool) {
	p.filterMu.Lock()
	defer p.filterMu.Unlock()

	p.drop = drop
}

// ResetAll resets all open connections and returns their number.
func (p *Proxy) ResetAll() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	for l := range p.links {
		l.reset()
	}

	return len(p.links)
}

// Open returns the number of open connections.
func (p *Proxy) Open() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	return len(p.links)
}

// Close closes all connections and waits for the proxy's goroutines.
func (p *Proxy) Close() error {
	p.cancel()
	p.mu.Lock()
	var err error
	if p.ln != nil {
		err = p.ln.Close()
		p.ln = nil
	}

	for l := range p.links {
		l.close()
	}

	p.mu.Unlock()
	p.running.Wait()
	p.release()

	return err
}

func (p *Proxy) listenLocked(ln net.Listener) {
	p.ln = ln
	p.running.Go(func() { p.accept(ln) })
}

func (p *Proxy) accept(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}

		if err != nil { // aborted by the client, or out of file descriptors
			select {
			case <-time.After(10 * time.Millisecond):
				continue
			case <-p.ctx.Done():
				return
			}
		}

		p.admit(conn)
	}
}

// admit starts a link for a new connection, or closes it if the mode says so.
func (p *Proxy) admit(conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.counts[p.mode].Accepted++
	switch {
	case p.ctx.Err() != nil, p.mode == AcceptClose:
		conn.Close()
	case p.mode == Reset:
		reset(conn)
	default:
		l := newLink(p, conn)
		p.links[l] = struct{}{}
		p.running.Go(l.run)
	}
}

// state returns the mode and a channel that is closed when it changes.
func (p *Proxy) state() (Mode, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.mode, p.changed
}

func (p *Proxy) remove(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()

	delete(p.links, l)
}

// filtered reports whether the DropFrames filter drops frame.
func (p *Proxy) filtered(d Direction, frame []byte) bool {
	p.filterMu.Lock()
	defer p.filterMu.Unlock()

	if p.drop == nil || p.options.Raw {
		return false
	}

	f, err := wire.SplitFrame(frame)

	return err == nil && p.drop(d, f)
}

// Mode is the fault that a Proxy applies to its connections.
type Mode int

const (
	// Pass forwards everything.
	Pass Mode = iota
	// Refuse stops listening. New connections are refused and existing ones continue.
	Refuse
	// Reset resets existing connections, and new ones immediately after accepting them.
	Reset
	// AcceptClose closes new connections immediately. Existing ones continue.
	AcceptClose
	// Blackhole drops all data in both directions. Connections stay open, and a close is not
	// propagated. New connections never reach the server.
	Blackhole
	// DropUp drops everything from clients, including a close.
	DropUp
	// DropDown drops everything from the server, including a close.
	DropDown
	// HalfOpen closes the server side of all connections without notifying the clients. Their data
	// is dropped from then on, even after a mode change. New connections never reach the server.
	HalfOpen
	// Stall delays everything, including new connections, until the mode changes. Nothing is lost.
	Stall

	modes int = iota
)

// String returns the name of the mode.
func (m Mode) String() string {
	if m < 0 || int(m) >= modes {
		return fmt.Sprintf("mode %d", int(m))
	}

	return [modes]string{
		"pass", "refuse", "reset", "accept-close", "blackhole", "drop-up", "drop-down", "half-open", "stall",
	}[m]
}

// Direction is a direction of data flow through a Proxy.
type Direction int

const (
	Up   Direction = iota // from client to server
	Down                  // from server to client
)

// String returns "up" or "down".
func (d Direction) String() string {
	if d == Up {
		return "up"
	}

	return "down"
}

// drops reports whether the mode drops data in direction d.
func (m Mode) drops(d Direction) bool {
	switch m {
	case Blackhole, HalfOpen:
		return true
	case DropUp:
		return d == Up
	case DropDown:
		return d == Down
	}

	return false
}

// Counts holds a Proxy's statistics for one mode. The arrays are indexed by Direction. In raw mode,
// each read counts as a frame.
type Counts struct {
	Accepted              int // connections accepted from clients
	Unreachable           int // of those, how many could not reach the server
	Frames, Bytes         [2]int64
	Dropped, DroppedBytes [2]int64
}

// Counts returns the statistics for mode m.
func (p *Proxy) Counts(m Mode) Counts {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.counts[m]
}

func (p *Proxy) countFrame(d Direction, bytes int, dropped bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	c := &p.counts[p.mode]
	if dropped {
		c.Dropped[d]++
		c.DroppedBytes[d] += int64(bytes)
		return
	}

	c.Frames[d]++
	c.Bytes[d] += int64(bytes)
}

func (p *Proxy) countUnreachable() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.counts[p.mode].Unreachable++
}

// NextOf returns a filter for DropFrames that drops the next n frames of a type.
func NextOf(n int, typ pulsarpb.BaseCommand_Type) func(Direction, wire.Frame) bool {
	var left atomic.Int64
	left.Store(int64(n))

	return func(_ Direction, f wire.Frame) bool {
		return f.Type == typ && left.Add(-1) >= 0
	}
}
