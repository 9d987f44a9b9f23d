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
		{Address: c.Listen.MQTT, Key: "listen.mqtt", Flag: "--mqtt"},
		{Address: c.Listen.MQTTTLS, Key: "listen.mqtt_tls", Flag: "--set", TLS: true},
		{Address: c.Listen.MQTTWS, Key: "listen.mqtt_ws", Flag: "--set"},
		{Address: c.Listen.MQTTWSS, Key: "listen.mqtt_wss", Flag: "--set", TLS: true},
		{Address: c.Listen.Kafka, Key: "listen.kafka", Flag: "--kafka"},
		{Address: c.Listen.KafkaTLS, Key: "listen.kafka_tls", Flag: "--set", TLS: true},
		{Address: c.Listen.Admin, Key: "listen.admin", Flag: "--admin"},
		{Address: c.Listen.AdminTLS, Key: "listen.admin_tls", Flag: "--set", TLS: true},
		{Address: c.Listen.HTTP, Key: "listen.http", Flag: "--set"},
		{Address: c.Listen.HTTPTLS, Key: "listen.http_tls", Flag: "--set", TLS: true},
	}
	return slices.DeleteFunc(all, func(l ListenerSpec) bool { return l.Address == "" })
}

// conflictsWith reports whether two listeners cannot both be bound. An unspecified host stands for all
// addresses of both IP versions.
func (l *ListenerSpec) conflictsWith(other ListenerSpec) bool {
	split := func(address string) (name string, port int) {
		name, digits, _ := net.SplitHostPort(address) // validated by checkAddress
		port, _ = strconv.Atoi(digits)
		switch ip := net.ParseIP(name); {
		case ip.IsUnspecified():
			return "", port
		case ip != nil:
			return ip.String(), port
		case strings.EqualFold(name, "localhost"):
			return "127.0.0.1", port
		}
		return strings.ToLower(name), port
	}
	a, port := split(l.Address)
	b, otherPort := split(other.Address)
	sameHost := a == b || a == "" || b == ""
	return sameHost && port == otherPort && port != 0
}

// LocalAdminURL returns the URL at which a program on this machine reaches listen.admin, or "" if
// that listener is disabled.
func (c *Config) LocalAdminURL() string {
	name, port, err := net.SplitHostPort(c.Listen.Admin)
	if err != nil {
		return ""
	}
	if name == "" || net.ParseIP(name).IsUnspecified() {
		name = "127.0.0.1"
	}
	return "http://" + net.JoinHostPort(name, port)
}

// RemoteHint says how to accept remote Pulsar, MQTT or Kafka clients if this listener is on
// loopback and has no TLS counterpart. Otherwise it returns "".
func (l *ListenerSpec) RemoteHint(c *Config, scope string) string {
	switch {
	case scope != host.ScopeLocal:
	case l.Key == "listen.pulsar" && c.Listen.PulsarTLS == "":
		return `to accept remote clients, set listen.pulsar to ":6650" (or pass --listen :6650) and set auth.enabled`
	case l.Key == "listen.mqtt" && c.Listen.MQTTTLS == "":
		return `to accept remote clients, set listen.mqtt to ":1883" (or pass --mqtt :1883) and set auth.enabled`
	case l.Key == "listen.kafka" && c.Listen.KafkaTLS == "":
		return `to accept remote clients, set listen.kafka to ":9092" (or pass --kafka :9092) and set auth.enabled`
	}
	return ""
}

// AuthMode describes how this listener authenticates clients. scope is its host.Scope.
func (l *ListenerSpec) AuthMode(c *Config, scope string) string {
	switch {
	case c.Auth.Enabled:
		return "on"
	case l.TLS && c.TLS.ClientCAFile != "":
		return "client certificate, any valid one has full access"
	case scope != host.ScopeLocal:
		return "off, all clients have full access"
	}
	return "off"
}

// AdvertisedHost strips the scheme and port from a listen.advertised value.
func AdvertisedHost(configured string) string {
	host := strings.TrimSuffix(strings.TrimPrefix(configured, "pulsar://"), "/")
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// WithPort adds port to an advertised host that has none.
func WithPort(advertised string, port int) string {
	if advertised == "" || strings.Contains(advertised, "://") {
		return advertised
	}
	if _, _, err := net.SplitHostPort(advertised); err == nil {
		return advertised
	}
	return net.JoinHostPort(strings.Trim(advertised, "[]"), strconv.Itoa(port))
}

// selfAddresses returns the host:port addresses that refer to this broker, according to the
// configuration and the local interfaces.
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
			number, _ := strconv.Atoi(port) // validated by Load
			all = append(all, strings.TrimPrefix(WithPort(c.Listen.Advertised, number), "pulsar://"))
		}
	}
	return all
}
