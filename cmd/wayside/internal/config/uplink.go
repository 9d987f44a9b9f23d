package config

import (
	"wayside/cmd/wayside/internal/host"
	"wayside/uplink"
)

// memoryPerProducer is how many bytes of limits.memory allow one open producer for a backlog.
const memoryPerProducer = 256 << 10

// UplinkOptions converts the configuration to uplink options. The caller sets the credentials, the
// store and the logger.
func UplinkOptions(c *Config, edgeID string) uplink.Options {
	o := uplink.DefaultOptions()
	o.URL, o.EdgeID = c.Uplink.URL, edgeID
	o.RateLimit, o.DedupWindow = c.Uplink.RateLimit, c.Uplink.DedupWindow
	o.BatchMessages, o.WindowMessages = int(c.Uplink.BatchCount), int(c.Uplink.BatchCount*c.Uplink.InFlight)
	o.BatchBytes, o.WindowBytes = int(c.Uplink.BatchSize), int(c.Uplink.BatchSize*c.Uplink.InFlight)
	o.DataCap, o.Descriptors = c.DataCap(), host.VisitDescriptors
	o.MaxMessageSize, o.MaxUncompressedSize = int(c.Limits.MessageSize), c.MaxUncompressedSize()
	o.MaxProducers = int(max(1, c.Limits.Memory/memoryPerProducer))
	o.SelfAddresses = selfAddresses(c)
	o.Routes = UplinkRoutes(c)
	for _, d := range c.Uplink.Downlinks {
		o.Downlinks = append(o.Downlinks, uplink.Downlink{From: d.From, To: d.To, Subscription: d.Subscription, Start: uplink.Start(d.Start)})
	}
	return o
}

// DataCap returns the uplink's data cap and schedule.
func (c *Config) DataCap() uplink.DataCap {
	return uplink.DataCap{Monthly: c.Uplink.MonthlyCap, ResetDay: int(c.Uplink.CapResetDay), Schedule: c.Uplink.Schedule}
}

// UplinkRoutes converts the configured routes.
func UplinkRoutes(c *Config) (all []uplink.Route) {
	for _, r := range c.Uplink.Routes {
		all = append(all, r.toUplink())
	}
	return all
}

func (r *Route) toUplink() uplink.Route {
	return uplink.Route{
		Name: r.Name, From: r.From, To: r.To, Forward: uplink.Forward(r.Forward), Subscription: r.Subscription,
		Compression: uplink.Compression(r.Compression), Provenance: uplink.Provenance(r.Provenance), DeadLetterTopic: r.DeadLetterTopic, RateLimit: r.RateLimit, ApplyTTL: r.ApplyTTL,
		Order: uplink.Order(r.Order), MixOrderingKeys: r.MixOrderingKeys, BatchByKey: r.BatchByKey, Linger: r.Linger,
	}
}
