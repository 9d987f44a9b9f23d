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

// Addresses are where a client that sent a request finds this broker.
type Addresses struct {
	host       string // without port, an IPv6 address without brackets
	httpPort   string // by which the client came
	otherPort  string // of HTTP with TLS for who came without, and the reverse; "" for none
	pulsarPort string // "" without a plain Pulsar listener
	secure     bool   // the client came by TLS
	listeners  *Listeners
}

// Addresses takes the host from the request, so that the client stays on an address
// that it can reach, unless another one is advertised.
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
	a.host, a.httpPort = host, port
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

// PulsarURL is the plain URL, or the advertised one.
func (a Addresses) PulsarURL() string {
	if strings.HasPrefix(a.listeners.Advertised, "pulsar://") {
		return a.listeners.Advertised
	}
	if a.pulsarPort == "" {
		return ""
	}
	return "pulsar://" + a.join(a.pulsarPort)
}

func (a Addresses) PulsarTLSURL() string {
	if a.listeners.AdvertisedTLS != "" || a.listeners.PulsarTLSPort == 0 {
		return a.listeners.AdvertisedTLS
	}
	return "pulsar+ssl://" + a.join(strconv.Itoa(a.listeners.PulsarTLSPort))
}

// HTTPURL is the URL by which the client came.
func (a Addresses) HTTPURL() string {
	if a.secure {
		return a.HTTPSURL()
	}
	return a.PlainHTTPURL()
}

func (a Addresses) PlainHTTPURL() string { return a.url("http://", !a.secure) }

func (a Addresses) HTTPSURL() string { return a.url("https://", a.secure) }

// url is that of one of the two listeners, "" if it is not there.
func (a Addresses) url(scheme string, came bool) string {
	switch {
	case came:
		return scheme + a.join(a.httpPort)
	case a.otherPort != "":
		return scheme + a.join(a.otherPort)
	}
	return ""
}

// BrokerID is host and port by which the client came, Pulsar's name of a broker.
func (b *Backend) BrokerID(r *http.Request) string {
	a := b.Addresses(r)
	return a.join(a.httpPort)
}
