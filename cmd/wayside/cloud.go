package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/uplink"
)

// makeUplink checks everything that the uplink needs, before the broker is opened: the
// broker asks it for the subscriptions that a new topic has from its beginning.
func (b *server) makeUplink() (err error) {
	if b.Uplink.URL == "" {
		return nil
	}
	o := uplinkOptions(&b.Config, b.edgeID)
	o.Logger = b.log
	b.uplinkChanged = make(chan struct{}, 1)
	o.OnStateChange = func() {
		select {
		case b.uplinkChanged <- struct{}{}:
		default:
		}
	}
	o.Auth, b.secrets = cloudAuth(&b.Config, b.log)
	if err := b.readFirst(b.secrets, "the uplink waits for a file, topics are served meanwhile"); err != nil {
		return err
	}
	o.Values = b.store
	if b.uplink, err = uplink.New(o); err != nil {
		return failed(exitUsage, "wrong configuration", "uplink", err.Error())
	}
	return nil
}

// startUplink lets it forward. It stops before the broker does.
func (b *server) startUplink() error {
	if b.uplink == nil {
		b.log.Info("uplink", "state", "off", "routes", len(b.Uplink.Routes), "downlinks", len(b.Uplink.Downlinks))
		return nil
	}
	b.uplink.Start(b.broker)
	b.push("uplink", b.stopUplink)
	b.log.Info("uplink", "state", "on", "target", b.Uplink.URL, "routes", len(b.Uplink.Routes), "downlinks", len(b.Uplink.Downlinks), "edge_id", b.edgeID)
	return nil
}

// uplinkStopTimeout is how long a stop waits for the cloud's receipts. Closing the
// uplink takes at most one second more.
const uplinkStopTimeout = 2 * time.Second

// stopUplink closes the uplink. A cloud that does not answer is not an error: the
// plan of every send was synced before it left, so the next start resends it safely.
func (b *server) stopUplink(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, uplinkStopTimeout)
	defer cancel()
	if b.uplink.Close(ctx) != nil {
		b.log.Info("stopped waiting for the cloud; unconfirmed messages are resent after the next start")
	}
	return nil
}

func (b *server) reserved() func(edge.TopicName) []string {
	if b.uplink == nil {
		return nil
	}
	return b.uplink.Reserved
}

// memoryPerProducer is how many bytes of limits.memory allow one open producer in the cloud.
const memoryPerProducer = 256 << 10

func uplinkOptions(c *Config, edgeID string) uplink.Options {
	o := uplink.DefaultOptions()
	o.URL, o.EdgeID = c.Uplink.URL, edgeID
	o.RateLimit, o.CloudMemory = c.Uplink.RateLimit, c.Uplink.Memory
	o.BatchMessages, o.WindowMessages = int(c.Uplink.BatchCount), int(c.Uplink.BatchCount*c.Uplink.InFlight)
	o.BatchBytes, o.WindowBytes = int(c.Uplink.BatchSize), int(c.Uplink.BatchSize*c.Uplink.InFlight)
	o.Tariff, o.Descriptors = c.tariff(), descriptors
	o.MaxMessageSize, o.MaxUncompressedSize = int(c.Limits.MessageSize), c.maxUncompressedSize()
	o.MaxProducers = int(max(1, c.Limits.Memory/memoryPerProducer))
	o.Self = ownAddresses(c)
	o.Routes = uplinkRoutes(c)
	for _, d := range c.Uplink.Downlinks {
		o.Downlinks = append(o.Downlinks, uplink.Downlink{From: d.From, To: d.To, Subscription: d.Subscription, Start: uplink.Start(d.Start)})
	}
	return o
}

func (c *Config) tariff() uplink.Tariff {
	return uplink.Tariff{Budget: c.Uplink.Budget, Day: int(c.Uplink.BudgetDay), Hours: c.Uplink.Hours}
}

func uplinkRoutes(c *Config) (all []uplink.Route) {
	for _, r := range c.Uplink.Routes {
		all = append(all, r.forUplink())
	}
	return all
}

func (r *Route) forUplink() uplink.Route {
	return uplink.Route{
		Name: r.Name, From: r.From, To: r.To, Forward: uplink.Forward(r.Forward), By: r.By,
		Compression: uplink.Compression(r.Compression), Provenance: uplink.Provenance(r.Provenance), Park: r.Park, RateLimit: r.RateLimit, Expire: r.Expire,
		Lanes: uplink.Lanes(r.Lanes), MixOrderingKeys: r.MixKeys,
	}
}

// ownAddresses are the host:port forms by which this broker may be named in a URL, as
// far as the configuration and the machine's own interfaces tell.
func ownAddresses(c *Config) (all []string) {
	for _, address := range []string{c.Listen.Pulsar, c.Listen.PulsarTLS} {
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			continue
		}
		hosts := []string{host}
		if ip := net.ParseIP(host); host == "" || ip != nil && (ip.IsUnspecified() || ip.IsLoopback()) {
			hosts = append(hosts, "localhost", "127.0.0.1", "::1")
		}
		if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
			hosts = append(hosts, machineAddresses()...)
		}
		for _, h := range hosts {
			all = append(all, net.JoinHostPort(h, port))
		}
		if c.Listen.Advertised != "" {
			number, _ := strconv.Atoi(port) // checked when the configuration was read
			all = append(all, strings.TrimPrefix(withPort(c.Listen.Advertised, number), "pulsar://"))
		}
	}
	return all
}

// machineAddresses are the machine's name and the addresses of its interfaces; what
// cannot be asked is left out, for it only sharpens a warning.
func machineAddresses() []string {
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

// checkRoutes has the uplink itself look at the routes and downlinks: each alone, so that the place
// of a mistake is known, then all together for names and loops.
func (s *settings) checkRoutes(report func(path, format string, args ...any)) {
	o := uplinkOptions(&s.Config, "edge")
	if s.Edge.ID != "" {
		o.EdgeID = s.Edge.ID
	}
	if o.URL == "" {
		o.URL = "pulsar://localhost:1" // at rest: the routes are looked at all the same
	}
	sound := true
	for i := range o.Routes {
		alone := o
		alone.Routes, alone.Downlinks, alone.Self = o.Routes[i:i+1], nil, nil
		for _, text := range uplinkComplaints(alone) {
			sound = false
			report(fmt.Sprintf("uplink.routes[%d]", i), "%s", text)
		}
	}
	for i := range o.Downlinks {
		alone := o
		alone.Routes, alone.Downlinks, alone.Self = nil, o.Downlinks[i:i+1], nil
		for _, text := range uplinkComplaints(alone) {
			sound = false
			report(fmt.Sprintf("uplink.downlinks[%d]", i), "%s", text)
		}
	}
	if !sound {
		return
	}
	for _, text := range uplinkComplaints(o) {
		path := "uplink.routes"
		if strings.HasPrefix(text, "downlink ") {
			path = "uplink.downlinks"
		}
		report(path, "%s", text)
	}
}

// uplinkComplaints are the texts of everything that is wrong with the options.
func uplinkComplaints(o uplink.Options) []string {
	_, err := uplink.New(o)
	if err == nil {
		return nil
	}
	var all []string
	if inner := errors.Unwrap(err); inner != nil {
		err = inner
	}
	for line := range strings.Lines(err.Error()) {
		all = append(all, strings.TrimSpace(line))
	}
	return all
}

// descriptors calls visit for each open file descriptor of this process.
func descriptors(visit func(fd int)) error {
	entries, err := os.ReadDir("/proc/self/fd")
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil {
			visit(fd)
		}
	}
	return err
}
