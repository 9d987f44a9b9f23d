package datacap

import (
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Meter counts what this process's own connections take on the wire, both ways, as a
// tariff does: whole IP packets, with TLS and with all that was sent again. The kernel
// knows it of each socket; the client that makes them does not let anybody in between.
// Connections that were accepted are not counted, nor is what asks for names.
type Meter struct {
	// descriptors visits each open file of the process.
	descriptors func(visit func(fd int)) error
	closeEvents *os.File // nil where the kernel does not tell of ends
	listenDone  chan struct{}

	mu          sync.Mutex
	conns       map[uint64]*connStats // TCP sockets by the kernel's cookie
	ports       map[int]bool          // on which this process listens
	peers       map[peer]bool         // to which it has connected
	total       int64
	reportedMax int64 // largest total that was shown
	round       int   // of looks

	expected, completed int64 // estimates, sums since the start
	completedAtPoll     int64 // of answered: what the kernel's figures held at the last look
	expectedAtPoll      int64 // of handed, at the last look
}

// connStats is one connection.
type connStats struct {
	outgoing  bool  // made by this process
	peerKnown bool  // its peer is among peers
	bytes     int64 // counted in total
	unsent    int64 // of what was written, still in the kernel
	round     int   // when it was last seen
	closedAt  time.Time
}

const (
	// closeLinger is how long the kernel may go on with a connection that was closed.
	closeLinger = 10 * time.Minute
	// maxPeers bounds the ends that are remembered.
	maxPeers = 256
)

func newMeter(descriptors func(visit func(fd int)) error) *Meter {
	return &Meter{descriptors: descriptors, conns: map[uint64]*connStats{}, ports: map[int]bool{}, peers: map[peer]bool{}}
}

// start has the kernel tell how connections end, from now on. Without that word the most
// that such a one may have sent is counted.
func (m *Meter) start() error {
	ends, err := listenClosedConns()
	if err != nil {
		return err
	}
	m.closeEvents, m.listenDone = ends, make(chan struct{})
	go m.listen()
	return nil
}

// close waits for the goroutine.
func (m *Meter) close() {
	if m.closeEvents != nil {
		m.closeEvents.Close()
		<-m.listenDone
	}
}

func (m *Meter) listen() {
	defer close(m.listenDone)
	b := make([]byte, 4096)
	for {
		n, err := m.closeEvents.Read(b)
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // some were missed
			return
		}
		if e, ok := parseClosedConn(b[:max(n, 0)]); ok {
			m.onClosed(e)
		}
	}
}

// onClosed takes the kernel's last word. A connection that came and went between two looks is
// known by where it went.
func (m *Meter) onClosed(e closedConn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f := m.conns[e.cookie]
	delete(m.conns, e.cookie)
	switch {
	case f == nil && m.peers[e.to]:
		m.total += e.bytes
	case f != nil && f.outgoing:
		m.total += e.bytes - f.bytes
	}
}

// Poll asks the kernel about every connection.
func (m *Meter) Poll() error {
	if m == nil || m.descriptors == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.round++
	answered := m.completed
	var fresh []int
	err := m.descriptors(func(fd int) {
		cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
		if err != nil {
			return // no socket
		}
		if f := m.conns[cookie]; f == nil {
			fresh = append(fresh, fd)
		} else if f.round = m.round; f.outgoing {
			m.measure(fd, cookie, f)
		}
	})
	for _, fd := range fresh {
		if on, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN); err == nil && on != 0 {
			m.ports[localPort(fd)] = true
		}
	}
	for _, fd := range fresh {
		m.addSocket(fd)
	}
	m.sweepClosed()
	m.completedAtPoll, m.expectedAtPoll = answered, m.expected
	return err
}

// Track takes in a connection that this process is about to make, as a net.Dialer's Control.
func (m *Meter) Track(_, _ string, c syscall.RawConn) error {
	if m == nil {
		return nil
	}
	return c.Control(func(fd uintptr) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if cookie, err := unix.GetsockoptUint64(int(fd), unix.SOL_SOCKET, unix.SO_COOKIE); err == nil {
			m.conns[cookie] = &connStats{outgoing: true, round: m.round}
		}
	})
}

// addSocket takes a new socket in, once it can be told whose it is.
func (m *Meter) addSocket(fd int) {
	port := localPort(fd)
	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
	if port == 0 || err != nil {
		return
	}
	f := &connStats{outgoing: !m.ports[port], round: m.round}
	m.conns[cookie] = f
	if f.outgoing {
		m.measure(fd, cookie, f)
	}
}

func (m *Meter) measure(fd int, cookie uint64, f *connStats) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return
	}
	headers := int64(headers4)
	if domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); err != nil || domain != unix.AF_INET {
		headers = headers6
	}
	to, named := peer{}, f.peerKnown
	if !f.peerKnown {
		to, named = peerOf(fd)
	}
	if now, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE); err != nil || now != cookie {
		return // closed meanwhile, and the number is another's
	}
	if named && !f.peerKnown && len(m.peers) < maxPeers {
		m.peers[to] = true
	}
	bytes := wireBytes(info, headers)
	m.total += bytes - f.bytes
	f.bytes, f.unsent, f.peerKnown = bytes, int64(info.Notsent_bytes), named
}

// sweepClosed deals with sockets that are closed. Until the kernel's last word all that may have
// been written since the last look counts as sent.
func (m *Meter) sweepClosed() {
	for cookie, f := range m.conns {
		switch {
		case f.round == m.round:
		case !f.outgoing, !f.closedAt.IsZero() && time.Since(f.closedAt) > closeLinger:
			delete(m.conns, cookie)
		case f.closedAt.IsZero():
			f.closedAt = time.Now()
			more := f.unsent + m.expected - m.expectedAtPoll
			f.bytes += more
			m.total += more
			if m.closeEvents == nil {
				delete(m.conns, cookie)
			}
		}
	}
}

// Reserve counts the most that something will cost which is about to be written, until settle
// takes it back: then the next look has what it did cost. A nil meter counts nothing.
func (m *Meter) Reserve(price int64) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expected += price
}

func (m *Meter) Release(price int64) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.completed += price
}

// counted is what went over the wire since the start, as the kernel had it at the last look.
func (m *Meter) counted() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.total
}

// stale is how much of what is expected another look would replace by the kernel's figures.
func (m *Meter) stale() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.completed - m.completedAtPoll
}

// upperBound is what is counted with all that may be on its way.
func (m *Meter) upperBound() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.total + m.expected - m.completedAtPoll
}

// reported is counted for people, to whom it never goes back as estimates of what a connection
// sent at its end do.
func (m *Meter) reported() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reportedMax = max(m.reportedMax, m.total)
	return m.reportedMax
}
