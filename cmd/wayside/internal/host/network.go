package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"wayside/cmd/wayside/internal/exit"
)

func BindOne(address, key, flag string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case err == nil:
		return l, nil
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, exit.Failed(exit.ExitFailed, "port is taken", address, fmt.Sprintf("another program listens there, stop it or set %s with %s", key, flag))
	case errors.Is(err, syscall.EACCES):
		return nil, exit.Failed(exit.ExitFailed, "may not listen", address, "ports under 1024 need the right to, set "+key+" with "+flag)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, exit.Failed(exit.ExitFailed, "no such address on this machine", address, "set "+key+" with "+flag)
	}
	return nil, exit.Failed(exit.ExitFailed, "cannot listen", address, fmt.Sprintf("%v, set %s with %s", exit.RootCause(err), key, flag))
}

// ReachHere is the reach of a listener on loopback.
const ReachHere = "this machine only"

func ReachOf(a net.Addr) string {
	tcp, ok := a.(*net.TCPAddr)
	switch {
	case ok && tcp.IP.IsLoopback():
		return ReachHere
	case ok && (tcp.IP == nil || tcp.IP.IsUnspecified()):
		return "all addresses"
	}
	return "one address"
}

// Reach dials the hosts of a URL in turn until one takes the connection.
func Reach(ctx context.Context, hosts ...string) error {
	var last error
	for _, host := range hosts {
		dialer := net.Dialer{Timeout: 5 * time.Second}
		conn, err := dialer.DialContext(ctx, "tcp", host)
		if err == nil {
			return conn.Close()
		}
		last = err
	}
	return last
}

// MachineAddresses are the machine's name and the addresses of its interfaces; what
// cannot be asked is left out, for it only sharpens a warning.
func MachineAddresses() []string {
	var hosts []string
	if name, err := os.Hostname(); err == nil {
		hosts = append(hosts, name)
	}
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return hosts
	}
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok {
			hosts = append(hosts, n.IP.String())
		}
	}
	return hosts
}
