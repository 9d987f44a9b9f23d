package doctor

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/units"
)

// checkLimits are the machine's and the process's own.
func (d *doctor) checkLimits(context.Context) {
	const spare = 100 // files of the store, listeners, the uplink's connections
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err == nil {
		if need := uint64(d.Limits.Connections) + spare; files.Cur < need {
			d.report(Fail, "open files", fmt.Sprintf("%d may be open, %d clients and the store want %d", files.Cur, d.Limits.Connections, need),
				"raise LimitNOFILE of the service, or lower limits.connections")
		} else {
			d.report(OK, "open files", fmt.Sprintf("%d may be open", files.Cur), "")
		}
	}
	free := memoryAvailable()
	if free == 0 {
		return
	}
	if free < d.Limits.Memory {
		d.report(Warn, "memory", fmt.Sprintf("%s is available, limits.memory is %s", units.HumanBytes(free), units.HumanBytes(d.Limits.Memory)), "lower limits.memory, or stop something else")
		return
	}
	d.report(OK, "memory", fmt.Sprintf("%s is available, limits.memory is %s", units.HumanBytes(free), units.HumanBytes(d.Limits.Memory)), "")
}

// memoryAvailable is what the kernel would give to programs, 0 if it does not tell.
func memoryAvailable() (bytes int64) {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	number, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	bytes, _ = strconv.ParseInt(number, 10, 64)
	return bytes << 10
}

func (d *doctor) checkClock(context.Context) {
	now := time.Now()
	timestamp := now.UTC().Format(time.RFC3339)
	switch {
	case now.Before(host.EarliestTime()):
		d.report(Fail, "clock", timestamp+" has passed long ago: no certificate of the cloud is valid then, and messages get wrong stamps", "set it, or have a time service set it")
	case !host.ClockSynchronized():
		d.report(Note, "clock", timestamp+", kept right by nobody that the kernel knows of", "run a time service where there is a network (systemd-timesyncd, chrony)")
	default:
		d.report(OK, "clock", timestamp+", synchronized", "")
	}
}

func (d *doctor) checkPorts(context.Context) {
	for _, p := range d.Listeners() {
		state, reach := " is free, ", ""
		if l, err := host.Listen(p.Address, p.Key, p.Flag); err == nil {
			reach = host.Scope(l.Addr())
			_ = l.Close() // nobody has connected that would be told
		} else if at, bad := net.ResolveTCPAddr("tcp", p.Address); bad == nil && d.brokerRuns() {
			state, reach = " is in use, as is the data directory: a broker runs; ", host.Scope(at)
		} else {
			d.report(Fail, p.Key, err.Error(), "")
			continue
		}
		if asked := p.AuthMode(&d.Config, reach); strings.HasPrefix(asked, "off,") {
			d.report(Warn, p.Key, p.Address+state+"open to "+reach+" without authentication", "set auth.enabled, restrict access with a firewall, or listen on 127.0.0.1")
			continue
		}
		d.report(OK, p.Key, p.Address+state+reach, p.RemoteHint(&d.Config, reach))
	}
}

// checkAdvertised looks where clients are sent.
func (d *doctor) checkAdvertised(ctx context.Context) {
	const key, advice = "advertised", "correct listen.advertised, or leave it empty: then clients stay on the address that they dialled"
	if d.Listen.Advertised == "" {
		return
	}
	hostName := config.AdvertisedHost(d.Listen.Advertised)
	found, err := net.DefaultResolver.LookupHost(ctx, hostName)
	if err != nil {
		d.report(Fail, key, fmt.Sprintf("clients are sent to %s, which cannot be resolved here: %v", hostName, exit.NetCause(err)), advice)
		return
	}
	for _, address := range found {
		if l, err := net.Listen("tcp", net.JoinHostPort(address, "0")); err == nil {
			d.report(OK, key, "clients are sent to "+hostName+", which is here: "+host.Scope(l.Addr()), "")
			_ = l.Close() // nobody has connected that would be told
			return
		}
	}
	d.report(Warn, key, "clients are sent to "+hostName+", which is not this machine: that is right only if it forwards to here", advice)
}

// brokerRuns reports whether a broker has the data directory open.
func (d *doctor) brokerRuns() bool {
	dir, err := host.InspectDataDir(d.Storage.Path)
	return err == nil && dir.Exists && dir.InUse()
}
