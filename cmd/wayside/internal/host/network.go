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

func Listen(address, key, flag string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case err == nil:
		return l, nil
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, exit.New(exit.Failure, "port is taken", address, fmt.Sprintf("another program listens there, stop it or set %s with %s", key, flag))
	case errors.Is(err, syscall.EACCES):
		return nil, exit.New(exit.Failure, "may not listen", address, "ports under 1024 need the right to, set "+key+" with "+flag)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, exit.New(exit.Failure, "no such address on this machine", address, "set "+key+" with "+flag)
	}
	return nil, exit.New(exit.Failure, "cannot listen", address, fmt.Sprintf("%v, set %s with %s", exit.NetCause(err), key, flag))
}

// ScopeLocal is the reach of a listener on loopback.
const ScopeLocal = "this machine only"

func Scope(a net.Addr) string {
	tcp, ok := a.(*net.TCPAddr)
	switch {
	case ok && tcp.IP.IsLoopback():
		return ScopeLocal
	case ok && (tcp.IP == nil || tcp.IP.IsUnspecified()):
		return "all addresses"
	}
	return "one address"
}

// DialAny dials the hosts of a URL in turn until one takes the connection.
func DialAny(ctx context.Context, hosts ...string) error {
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

// Addresses are the machine's name and the addresses of its interfaces; what
// cannot be asked is left out, for it only sharpens a warning.
func Addresses() []string {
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
