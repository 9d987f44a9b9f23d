package config

import (
	"wayside/cmd/wayside/internal/host"
	"wayside/uplink"
)

// memoryPerProducer is how many bytes of limits.memory allow one open producer in the cloud.
const memoryPerProducer = 256 << 10

func UplinkOptions(c *Config, edgeID string) uplink.Options {
	o := uplink.DefaultOptions()
	o.URL, o.EdgeID = c.Uplink.URL, edgeID
	o.RateLimit, o.CloudMemory = c.Uplink.RateLimit, c.Uplink.Memory
	o.BatchMessages, o.WindowMessages = int(c.Uplink.BatchCount), int(c.Uplink.BatchCount*c.Uplink.InFlight)
	o.BatchBytes, o.WindowBytes = int(c.Uplink.BatchSize), int(c.Uplink.BatchSize*c.Uplink.InFlight)
	o.Tariff, o.Descriptors = c.Tariff(), host.Descriptors
	o.MaxMessageSize, o.MaxUncompressedSize = int(c.Limits.MessageSize), c.MaxUncompressedSize()
	o.MaxProducers = int(max(1, c.Limits.Memory/memoryPerProducer))
	o.Self = ownAddresses(c)
	o.Routes = UplinkRoutes(c)
	for _, d := range c.Uplink.Downlinks {
		o.Downlinks = append(o.Downlinks, uplink.Downlink{From: d.From, To: d.To, Subscription: d.Subscription, Start: uplink.Start(d.Start)})
	}
	return o
}

func (c *Config) Tariff() uplink.Tariff {
	return uplink.Tariff{Budget: c.Uplink.Budget, Day: int(c.Uplink.BudgetDay), Hours: c.Uplink.Hours}
}

func UplinkRoutes(c *Config) (all []uplink.Route) {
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
