package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"wayside/cmd/wayside/internal/exit"
)

// Listen binds a TCP address. Its errors name the configuration key and the flag that change the
// address.
func Listen(address, key, flag string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case err == nil:
		return l, nil
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, exit.New(exit.Failure, "address already in use", address,
			fmt.Sprintf("stop the process that listens there, or set %s with %s", key, flag))
	case errors.Is(err, syscall.EACCES):
		return nil, exit.New(exit.Failure, "permission denied", address,
			"ports below 1024 require CAP_NET_BIND_SERVICE; set "+key+" with "+flag)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return nil, exit.New(exit.Failure, "address not available on this machine", address, "set "+key+" with "+flag)
	}

	return nil, exit.New(exit.Failure, "cannot listen", address,
		fmt.Sprintf("%v; set %s with %s", exit.NetCause(err), key, flag))
}

// ScopeLocal is the Scope of a loopback address.
const ScopeLocal = "this machine only"

// Scope describes on which interfaces a listener accepts connections.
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

// DialAny dials hosts in order until one accepts a TCP connection. If none does, it returns the
// last error.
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

// Addresses returns the host name and the interface addresses, as far as they can be read.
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

// NetworkAddresses returns the IPv4 addresses at which other machines can reach this one. It omits IPv6 addresses,
// because they change daily.
func NetworkAddresses() []string {
	return slices.DeleteFunc(Addresses(), func(address string) bool {
		ip := net.ParseIP(address)
		return ip.To4() == nil || !ip.IsGlobalUnicast()
	})
}

// Networks returns the addresses of NetworkAddresses that belong to a local network, as opposed to a modem or a
// tunnel, with their masks.
func Networks() (networks []*net.IPNet) {
	const smallestLAN = 28               // bits of the mask
	addresses, _ := net.InterfaceAddrs() // without them, there are none
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			if ones, _ := n.Mask.Size(); ones <= smallestLAN {
				networks = append(networks, n)
			}
		}
	}

	return networks
}

// IsNameOrAddress reports whether s is an IP address or a DNS name.
func IsNameOrAddress(s string) bool {
	const label = `[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?`
	hasValidLabels, _ := regexp.MatchString(`^(`+label+`\.)*`+label+`$`, strings.ToLower(s))
	isNumeric := strings.Trim(s, "0123456789.") == ""
	isName := hasValidLabels && len(s) <= 253 && !isNumeric

	return isName || net.ParseIP(s) != nil
}
