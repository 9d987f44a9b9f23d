package config

import (
	"net"
	"slices"
	"strconv"
	"strings"

	"wayside/cmd/wayside/internal/host"
)

// ListenerSpec is a configured listener.
type ListenerSpec struct {
	Address, Key, Flag string
	TLS                bool
}

// Listeners returns the enabled listeners.
func (c *Config) Listeners() []ListenerSpec {
	all := []ListenerSpec{
		{Address: c.Listen.Pulsar, Key: "listen.pulsar", Flag: "--listen"},
		{Address: c.Listen.PulsarTLS, Key: "listen.pulsar_tls", Flag: "--set", TLS: true},
		{Address: c.Listen.Admin, Key: "listen.admin", Flag: "--admin"},
		{Address: c.Listen.AdminTLS, Key: "listen.admin_tls", Flag: "--set", TLS: true},
	}
	return slices.DeleteFunc(all, func(d ListenerSpec) bool { return d.Address == "" })
}

// RemoteHint says how to accept remote Pulsar clients if this listener is the only one and is on
// loopback. Otherwise it returns "".
func (d *ListenerSpec) RemoteHint(c *Config, reach string) string {
	if d.Key != "listen.pulsar" || reach != host.ScopeLocal || c.Listen.PulsarTLS != "" {
		return ""
	}
	return `to accept remote clients, set listen.pulsar to ":6650" (or pass --listen :6650) and set auth.enabled`
}

// AuthMode says whether those who come by a door are asked who they are.
func (d *ListenerSpec) AuthMode(c *Config, reach string) string {
	switch {
	case c.Auth.Enabled:
		return "on"
	case d.TLS && c.TLS.ClientCAFile != "":
		return "by certificate, who has one may do everything"
	case reach != host.ScopeLocal:
		return "off, who gets here may do everything"
	}
	return "off"
}

// AdvertisedHost is listen.advertised without scheme and port.
func AdvertisedHost(configured string) string {
	host := strings.TrimSuffix(strings.TrimPrefix(configured, "pulsar://"), "/")
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// WithPort completes an advertised host without a port by the one that is listened on.
func WithPort(advertised string, port int) string {
	if advertised == "" || strings.Contains(advertised, "://") {
		return advertised
	}
	if _, _, err := net.SplitHostPort(advertised); err == nil {
		return advertised
	}
	return net.JoinHostPort(strings.Trim(advertised, "[]"), strconv.Itoa(port))
}

// selfAddresses are the host:port forms by which this broker may be named in a URL, as
// far as the configuration and the machine's own interfaces tell.
func selfAddresses(c *Config) (all []string) {
	for _, address := range []string{c.Listen.Pulsar, c.Listen.PulsarTLS} {
		hostName, port, err := net.SplitHostPort(address)
		if err != nil {
			continue
		}
		hosts := []string{hostName}
		if ip := net.ParseIP(hostName); hostName == "" || ip != nil && (ip.IsUnspecified() || ip.IsLoopback()) {
			hosts = append(hosts, "localhost", "127.0.0.1", "::1")
		}
		if ip := net.ParseIP(hostName); hostName == "" || ip != nil && ip.IsUnspecified() {
			hosts = append(hosts, host.Addresses()...)
		}
		for _, h := range hosts {
			all = append(all, net.JoinHostPort(h, port))
		}
		if c.Listen.Advertised != "" {
			number, _ := strconv.Atoi(port) // checked when the configuration was read
			all = append(all, strings.TrimPrefix(WithPort(c.Listen.Advertised, number), "pulsar://"))
		}
	}
	return all
}
