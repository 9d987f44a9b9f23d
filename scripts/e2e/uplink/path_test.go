package uplink

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"wayside/scripts/e2e/harness"
)

// The addresses at the two ends of a netPath. The name server at silentAddress never answers.
const (
	deviceAddress = "192.0.2.1"
	cloudAddress  = "192.0.2.2"
	silentAddress = "192.0.2.3"
)

// netNamespace is a network namespace with a TUN interface.
type netNamespace struct {
	handle *os.File
	tun    *os.File
}

// onThread runs f, which may change the network namespace of its thread. The thread must outlive it, because
// the kernel kills a broker when the thread that has started it ends.
func onThread(f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer home.Close()

	err = f()
	if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
		return err
	}

	runtime.UnlockOSThread()

	return err
}

func newNetNamespace(t *testing.T, addresses ...string) *netNamespace {
	n := &netNamespace{}
	harness.Must(t, onThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create a network namespace, which needs root: %w", err)
		}

		if n.handle, err = os.Open("/proc/thread-self/ns/net"); err != nil {
			return err
		}

		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}

		request, _ := unix.NewIfreq("tun0") // the name is short enough
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			return err
		}

		n.tun = os.NewFile(uintptr(fd), "tun0")
		// Without an IPv6 address, the kernel sends no packets of its own.
		script := "link set lo up\nlink set tun0 addrgenmode none\nlink set tun0 up\n"
		for _, address := range addresses {
			script += "address add " + address + "/24 dev tun0\n"
		}

		ip := exec.Command("ip", "-batch", "-")
		ip.Stdin = strings.NewReader(script)

		return ip.Run()
	}))
	t.Cleanup(func() { _ = errors.Join(n.tun.Close(), n.handle.Close()) })

	return n
}

// do runs f in the namespace, or in that of the test if n is nil.
func (n *netNamespace) do(f func() error) error {
	if n == nil {
		return f()
	}

	return onThread(func() error {
		if err := unix.Setns(int(n.handle.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}

		return f()
	})
}

// linkShape describes both directions of a netPath.
type linkShape struct {
	kbits         float64
	rtt           time.Duration
	maxPacket     int // larger packets are dropped without ICMP; 0 means no limit
	maxDownPacket int // like maxPacket, but only for packets from the cloud
	down          bool
}

// queueBytes returns the bytes that wait for the link at most. With less than the link carries in a round trip,
// TCP itself could not fill it.
func (l linkShape) queueBytes() int { return max(16<<10, int(l.kbits*1000/8*l.rtt.Seconds())) }

// netPath carries IP packets between a device and the cloud, so that both kernels see the link as it is. At the far
// end, cloud.test has the ports of Pulsar's listener "far".
type netPath struct {
	t             *testing.T
	device, cloud *netNamespace
	running       sync.WaitGroup

	mu      sync.Mutex
	shape   linkShape
	sent    int // bytes from the device
	offered int // bytes in both directions, including dropped packets

	handshakes tlsHandshakes
	accepted   []net.Conn // at the cloud's end
}

func newNetPath(t *testing.T, shape linkShape) *netPath {
	p := &netPath{t: t, shape: shape}
	t.Cleanup(p.running.Wait)
	p.device = newNetNamespace(t, deviceAddress)
	p.cloud = newNetNamespace(t, cloudAddress, silentAddress)
	p.carry(p.device, p.cloud)
	p.carry(p.cloud, p.device)
	plain, secure, _ := strings.Cut(harness.Env(t, "WAYSIDE_PULSAR_FAR"), " ")
	p.forward(p.cloud, cloudAddress+":6650", nil, plain)
	p.forward(p.cloud, cloudAddress+":6651", nil, secure)
	p.serveNames(cloudAddress)
	p.serveNames(silentAddress)

	return p
}

func (p *netPath) change(f func(*linkShape)) {
	p.mu.Lock()
	defer p.mu.Unlock()

	f(&p.shape)
}

func (p *netPath) sentBytes() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.sent
}

func (p *netPath) offeredBytes() int {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.offered
}

// disconnect closes all connections at the cloud's end.
func (p *netPath) disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, conn := range p.accepted {
		conn.Close()
	}

	p.accepted = nil
}

// takeHandshakes returns the TLS handshakes since its last call.
func (p *netPath) takeHandshakes() tlsHandshakes {
	p.mu.Lock()
	defer p.mu.Unlock()

	taken := p.handshakes
	p.handshakes = tlsHandshakes{}

	return taken
}

func (p *netPath) carry(from, to *netNamespace) {
	type packet struct {
		data []byte
		due  time.Time
	}
	packets := make(chan packet, 4096)
	p.running.Go(func() {
		defer close(packets)

		var free time.Time // when the queue is empty
		for {
			data := make([]byte, 1500)
			n, err := from.tun.Read(data)
			if err != nil {
				return
			}

			p.mu.Lock()
			shape := p.shape
			now := time.Now()
			perByte := time.Duration(8e6 / shape.kbits)
			if free.Before(now) {
				free = now
			}

			passes := !shape.down && (shape.maxPacket == 0 || n <= shape.maxPacket) &&
				free.Sub(now) <= time.Duration(shape.queueBytes()-n)*perByte
			if from == p.cloud && shape.maxDownPacket > 0 && n > shape.maxDownPacket {
				passes = false
			}

			p.offered += n
			if passes && from == p.cloud {
				p.handshakes.count(data[:n])
			}

			if passes && from == p.device {
				p.sent += n
			}

			p.mu.Unlock()
			if passes {
				free = free.Add(time.Duration(n) * perByte)
				packets <- packet{data[:n], free.Add(shape.rtt / 2)}
			}
		}
	})
	p.running.Go(func() {
		for next := range packets {
			select {
			case <-time.After(time.Until(next.due)):
				_, _ = to.tun.Write(next.data) // a lost packet is no fault
			case <-p.t.Context().Done():
			}
		}
	})
}

// forward joins the connections to an address in one namespace with new ones to target in another.
func (p *netPath) forward(in *netNamespace, address string, out *netNamespace, target string) {
	var l net.Listener
	harness.Must(p.t, in.do(func() (err error) {
		config := net.ListenConfig{KeepAlive: -1} // Pulsar sends no TCP keepalives
		l, err = config.Listen(p.t.Context(), "tcp", address)
		return err
	}))
	context.AfterFunc(p.t.Context(), func() { l.Close() })
	p.running.Go(func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}

			if in == p.cloud {
				p.mu.Lock()
				p.accepted = append(p.accepted, near)
				p.mu.Unlock()
			}

			var far net.Conn
			if out.do(func() (err error) {
				far, err = net.Dial("tcp", target)
				return err
			}) != nil {
				near.Close()
				continue
			}

			for _, ends := range [][2]net.Conn{{near, far}, {far, near}} {
				p.running.Go(func() {
					defer context.AfterFunc(p.t.Context(), func() { ends[1].Close() })()

					_, _ = io.Copy(ends[0], ends[1])
					_ = errors.Join(near.Close(), far.Close())
				})
			}
		}
	})
}

// serveNames resolves every name to cloudAddress.
func (p *netPath) serveNames(address string) {
	var server net.PacketConn
	harness.Must(p.t, p.cloud.do(func() (err error) {
		server, err = net.ListenPacket("udp", address+":53")
		return err
	}))
	context.AfterFunc(p.t.Context(), func() { server.Close() })
	p.running.Go(func() {
		const headerSize, typeA = 12, 1
		for query := make([]byte, 1500); ; {
			_, client, err := server.ReadFrom(query)
			if err != nil || address == silentAddress {
				return
			}

			end := headerSize + strings.IndexByte(string(query[headerSize:]), 0) + 5 // of the question
			reply := append([]byte{query[0], query[1], 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[headerSize:end]...)
			if query[end-3] == typeA {
				reply[7] = 1
				reply = append(append(reply, 0xc0, headerSize, 0, typeA, 0, 1, 0, 0, 0, 60, 0, 4),
					net.ParseIP(cloudAddress).To4()...)
			}

			_, _ = server.WriteTo(reply, client)
		}
	})
}

// command returns the command line that runs the binary under test on the device, with the given name servers.
func (p *netPath) command(nameServers ...string) []string {
	return append(p.wrapper(p.device, nameServers...), harness.Env(p.t, "WAYSIDE_BINARY"))
}

// wrapper returns the start of a command line that runs a program in a namespace, with the given name servers.
func (p *netPath) wrapper(in *netNamespace, nameServers ...string) []string {
	resolvConf := harness.TempFile(p.t, []byte("nameserver "+strings.Join(nameServers, "\nnameserver ")+"\n"))

	return []string{
		"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), in.handle.Fd()), "unshare", "--mount",
		"sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, resolvConf,
	}
}
