package datacap

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Meter counts the traffic of the process's outgoing TCP connections: whole IP packets in both
// directions, including TLS and retransmissions. It reads the kernel's per-socket counters, because
// the official client does not allow wrapping its connections. Accepted connections and DNS queries
// are not counted. It is safe for concurrent use.
type Meter struct {
	// descriptors visits each open file descriptor of the process.
	descriptors func(visit func(fd int)) error
	closeEvents *os.File // nil if the kernel does not report closed sockets
	listenDone  chan struct{}

	mu          sync.Mutex
	conns       map[uint64]*connStats // TCP sockets by SO_COOKIE
	ports       map[int]bool          // listening ports of the process
	peers       map[peer]bool         // addresses that the process has connected to
	excluded    map[peer]bool         // see Exclude
	allTracked  bool                  // see AssumeAllTracked
	total       int64
	reportedMax int64 // highest total reported so far
	round       int   // number of polls

	expected, completed int64 // running sums of reserved and released estimates
	completedAtPoll     int64 // completed at the last poll, which total includes
	expectedAtPoll      int64 // expected at the last poll
}

// connStats holds the counters of one connection.
type connStats struct {
	outgoing  bool  // opened by this process
	peerKnown bool  // its peer is in Meter.peers
	bytes     int64 // included in Meter.total
	unsent    int64 // bytes still in the kernel's send buffer
	round     int   // last poll that saw it
	closedAt  time.Time
}

const (
	// closeLinger is how long the kernel may keep sending on a closed socket.
	closeLinger = 10 * time.Minute
	// maxPeers bounds Meter.peers.
	maxPeers = 256
)

func newMeter(descriptors func(visit func(fd int)) error) *Meter {
	return &Meter{
		descriptors: descriptors,
		conns:       map[uint64]*connStats{},
		ports:       map[int]bool{},
		peers:       map[peer]bool{},
		excluded:    map[peer]bool{},
	}
}

// start subscribes to the final counters of closed sockets. Without them, the meter counts the most
// that a closed connection may have sent.
func (m *Meter) start() error {
	events, err := listenClosedConns()
	if err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.closeEvents = events
	m.listenDone = make(chan struct{})
	go m.listen()

	return nil
}

// close stops the listener goroutine and waits for it.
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
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // ENOBUFS only means that events were dropped
			return
		}

		if c, ok := parseClosedConn(b[:max(n, 0)]); ok {
			m.onClosed(c)
		}
	}
}

// onClosed applies the final counters of a socket. An untracked connection that opened and closed between two
// polls is recognized by its peer address, because the kernel does not say which program owned it.
func (m *Meter) onClosed(c closedConn) {
	m.mu.Lock()
	defer m.mu.Unlock()

	stats := m.conns[c.cookie]
	delete(m.conns, c.cookie)

	switch {
	case stats == nil && !m.allTracked && m.peers[c.to]:
		m.total += c.bytes
	case stats != nil && stats.outgoing:
		m.total += c.bytes - stats.bytes
	}
}

// Poll reads the kernel's counters for every connection.
func (m *Meter) Poll() error {
	if m == nil || m.descriptors == nil {
		return nil
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.round++
	completed := m.completed
	var fresh []int
	err := m.descriptors(func(fd int) {
		cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
		if err != nil {
			return // not a socket
		}

		stats := m.conns[cookie]
		if stats == nil {
			fresh = append(fresh, fd)
			return
		}

		stats.round = m.round
		if stats.outgoing {
			m.measure(fd, cookie, stats)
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
	m.completedAtPoll = completed
	m.expectedAtPoll = m.expected

	return err
}

// Track registers a connection that is about to be dialed. It is a net.Dialer Control function.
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

// AssumeAllTracked declares that every connection of the uplink is passed to Track. The meter then ignores a closed
// connection that it has never seen, because that belongs to another program.
func (m *Meter) AssumeAllTracked() {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.allTracked = true
}

// Exclude stops counting both ends of connections to an IPv4 listener of this process, whose
// traffic never leaves the machine. Call include after closing the listener and its connections.
func (m *Meter) Exclude(listener netip.AddrPort) (include func()) {
	if m == nil {
		return func() {}
	}

	var to peer
	binary.BigEndian.PutUint16(to[:], listener.Port())
	copy(to[2:], listener.Addr().Unmap().AsSlice())
	m.mu.Lock()
	defer m.mu.Unlock()

	m.excluded[to] = true
	m.ports[int(listener.Port())] = true

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()

		delete(m.excluded, to)
		delete(m.ports, int(listener.Port()))
	}
}

// addSocket registers a new socket once its local port shows whether it is outgoing.
func (m *Meter) addSocket(fd int) {
	port := localPort(fd)
	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE)
	if port == 0 || err != nil {
		return
	}

	stats := &connStats{outgoing: !m.ports[port], round: m.round}
	m.conns[cookie] = stats
	if stats.outgoing {
		m.measure(fd, cookie, stats)
	}
}

func (m *Meter) measure(fd int, cookie uint64, stats *connStats) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return
	}

	headers := int64(headers4)
	if domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); err != nil || domain != unix.AF_INET {
		headers = headers6
	}

	to := peer{}
	named := stats.peerKnown
	if !stats.peerKnown {
		to, named = peerOf(fd)
	}

	if now, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_COOKIE); err != nil || now != cookie {
		return // the socket was closed and its descriptor reused
	}

	if m.excluded[to] {
		m.total -= stats.bytes // counted while it was still connecting
		stats.outgoing = false
		stats.bytes = 0
		return
	}

	if named && !stats.peerKnown && len(m.peers) < maxPeers {
		m.peers[to] = true
	}

	bytes := wireBytes(info, headers)
	m.total += bytes - stats.bytes
	stats.bytes = bytes
	stats.unsent = int64(info.Notsent_bytes)
	stats.peerKnown = named
}

// sweepClosed handles the sockets that the current poll did not see. Until the kernel reports their
// final counters, everything that may have been written since the previous poll counts as sent.
func (m *Meter) sweepClosed() {
	for cookie, stats := range m.conns {
		switch {
		case stats.round == m.round:
		case !stats.outgoing, !stats.closedAt.IsZero() && time.Since(stats.closedAt) > closeLinger:
			delete(m.conns, cookie)
		case stats.closedAt.IsZero():
			stats.closedAt = time.Now()
			more := stats.unsent + m.expected - m.expectedAtPoll
			stats.bytes += more
			m.total += more
			if m.closeEvents == nil {
				delete(m.conns, cookie)
			}
		}
	}
}

// Reserve counts the worst-case cost in bytes of a write that is about to happen. A nil Meter
// counts nothing.
func (m *Meter) Reserve(cost int64) {
	if m == nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.expected += cost
}

// Release marks a reservation as complete. The next poll replaces it with the actual cost.
func (m *Meter) Release(cost int64) {
	if m == nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.completed += cost
}

// counted returns the measured traffic as of the last poll.
func (m *Meter) counted() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.total
}

// stale returns the estimated bytes that another poll would replace with measured ones.
func (m *Meter) stale() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.completed - m.completedAtPoll
}

// upperBound returns the measured traffic plus all outstanding estimates.
func (m *Meter) upperBound() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.total + m.expected - m.completedAtPoll
}

// reported is like counted, but never decreases when an estimate for a closed connection is
// corrected.
func (m *Meter) reported() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.reportedMax = max(m.reportedMax, m.total)

	return m.reportedMax
}
