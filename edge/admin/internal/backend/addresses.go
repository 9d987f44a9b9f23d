package backend

import (
	"cmp"
	"net"
	"net/http"
	"strconv"
	"strings"

	"wayside/edge/admin/rest"
)

// Listeners describes the broker's listeners. See the fields of the same names in admin.Options.
type Listeners struct {
	Listener, TLSListener     net.Listener
	PulsarPort, PulsarTLSPort int
	Advertised, AdvertisedTLS string
}

// Addresses are the URLs under which one client reaches this broker.
type Addresses struct {
	host       string // without a port, and without brackets for IPv6
	httpPort   string // the port of the request
	otherPort  string // the port of the other HTTP listener; "" if there is none
	pulsarPort string // "" if there is no plaintext Pulsar listener
	secure     bool   // the request used TLS
	listeners  *Listeners
}

// Addresses returns the addresses for the client of r. Unless an address is advertised, they use
// the host of the request, which the client is known to reach.
func (b *Backend) Addresses(r *http.Request) Addresses {
	a := Addresses{secure: r.TLS != nil, listeners: &b.listeners}
	other := b.listeners.TLSListener
	if a.secure {
		other = b.listeners.Listener
	}

	if other != nil {
		_, a.otherPort = rest.SplitHostPort(other.Addr().String())
	}

	host, port := rest.SplitHostPort(r.Host)
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		localHost, localPort, err := net.SplitHostPort(local.String())
		if err == nil && host == "" {
			host = localHost
		}

		if err == nil && port == "" {
			port = localPort
		}
	}

	a.host = host
	a.httpPort = port
	if b.listeners.PulsarPort != 0 {
		a.pulsarPort = strconv.Itoa(b.listeners.PulsarPort)
	}

	if adv := b.listeners.Advertised; adv != "" && !strings.Contains(adv, "://") {
		a.host, port = rest.SplitHostPort(adv)
		a.pulsarPort = cmp.Or(port, a.pulsarPort)
	}

	return a
}

func (a Addresses) join(port string) string {
	if port == "" {
		if strings.Contains(a.host, ":") {
			return "[" + a.host + "]"
		}

		return a.host
	}

	return net.JoinHostPort(a.host, port)
}

// PulsarURL returns the pulsar:// URL, or "" if there is none.
func (a Addresses) PulsarURL() string {
	if strings.HasPrefix(a.listeners.Advertised, "pulsar://") {
		return a.listeners.Advertised
	}

	if a.pulsarPort == "" {
		return ""
	}

	return "pulsar://" + a.join(a.pulsarPort)
}

// PulsarTLSURL returns the pulsar+ssl:// URL, or "" if there is none.
func (a Addresses) PulsarTLSURL() string {
	if a.listeners.AdvertisedTLS != "" || a.listeners.PulsarTLSPort == 0 {
		return a.listeners.AdvertisedTLS
	}

	return "pulsar+ssl://" + a.join(strconv.Itoa(a.listeners.PulsarTLSPort))
}

// HTTPURL returns the URL of the listener that received the request.
func (a Addresses) HTTPURL() string {
	if a.secure {
		return a.HTTPSURL()
	}

	return a.PlainHTTPURL()
}

// PlainHTTPURL returns the http:// URL, or "" if there is none.
func (a Addresses) PlainHTTPURL() string { return a.url("http://", !a.secure) }

// HTTPSURL returns the https:// URL, or "" if there is none.
func (a Addresses) HTTPSURL() string { return a.url("https://", a.secure) }

// url returns the URL of the HTTP listener that received the request, or of the other one.
func (a Addresses) url(scheme string, current bool) string {
	switch {
	case current:
		return scheme + a.join(a.httpPort)
	case a.otherPort != "":
		return scheme + a.join(a.otherPort)
	}

	return ""
}

// BrokerID returns Pulsar's ID of a broker, which is its HTTP host and port.
func (b *Backend) BrokerID(r *http.Request) string {
	a := b.Addresses(r)
	return a.join(a.httpPort)
}
