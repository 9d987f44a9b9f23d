package outage

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/daemon"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
)

// ServeChild runs the broker of a test. The parent process writes JSON values to in: first the
// configuration, then one value for each cut. ServeChild answers a cut on out with the number of
// connections that it has shut down. The end of in means that the parent has died, so ServeChild
// stops the broker and removes the test's directory.
//
// It blocks until the broker has stopped. The process must then exit, because a read of in may
// still be in progress.
func ServeChild(ctx context.Context, in io.Reader, out, log io.Writer) error {
	cfg := config.Loaded{Config: config.Default()}
	requests := json.NewDecoder(in)
	err := requests.Decode(&cfg.Config)
	dir := filepath.Dir(cfg.Storage.Path)
	listen, addrErr := netip.ParseAddrPort(cfg.Listen.Pulsar)
	if err != nil || addrErr != nil || !strings.HasPrefix(filepath.Base(dir), namePrefix) {
		return exit.New(exit.Usage, "invalid usage", "--child", "only wayside outage-test itself may pass this flag")
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	go func() {
		defer stop()

		for requests.Decode(new(any)) == nil {
			fmt.Fprintln(out, cutConnections(listen))
		}
	}()
	err = daemon.Run(ctx, daemon.Options{
		Load: func() (config.Loaded, error) { return cfg, nil },
		Log:  log,
		Env:  func(string) (string, bool) { return "", false },
	})
	if ctx.Err() != nil {
		_ = os.RemoveAll(dir) // there is no process left to report an error to
	}

	return err
}

// cutConnections shuts down the TCP connections of this process, except those accepted on listen,
// and returns their number. A process needs no privileges to do that to its own sockets.
func cutConnections(listen netip.AddrPort) (n int) {
	_ = host.VisitDescriptors(func(fd int) { // after an error, no cut is counted
		local, _ := unix.Getsockname(fd)
		switch a := local.(type) {
		case *unix.SockaddrInet4:
			if netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)) == listen {
				return
			}
		case *unix.SockaddrInet6:
		default:
			return
		}

		kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
		_, err := unix.Getpeername(fd)
		if err == nil && kind == unix.SOCK_STREAM && unix.Shutdown(fd, unix.SHUT_RDWR) == nil {
			n++
		}
	})

	return n
}
