package rest

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// WebPages decides which web pages may open a WebSocket or publish over HTTP, on every listener. Any page can make a
// browser send such a request to any address.
type WebPages struct {
	// Origins, such as "https://hmi.example:8443", are allowed in addition to the listener's own. "*" allows all.
	Origins []string
	// KnownHost reports whether a DNS name, in lower case, is one of this broker's. It may be nil.
	KnownHost func(name string) bool
}

// Check returns an error, which is meant for the client, if r comes from a page that is not allowed. Browsers send
// Origin with every POST and WebSocket request; most other clients send none.
func (p WebPages) Check(r *http.Request) error {
	origin := r.Header.Get("Origin")
	isListed := slices.ContainsFunc(p.Origins, func(allowed string) bool {
		return allowed == "*" || strings.EqualFold(allowed, origin)
	})
	switch {
	case origin == "" && r.Header.Get("Sec-Fetch-Site") != "cross-site", isListed, p.isOwn(r, origin):
		return nil
	case origin == "null": // the configuration cannot list it
		return errors.New(
			"pages from files or sandboxes are not allowed: serve the page over HTTP, and add its origin to listen.http_origins")
	}

	return fmt.Errorf("origin %.100q is not allowed: add it to listen.http_origins", origin)
}

// isOwn reports whether origin is the address of the listener that has received r.
func (p WebPages) isOwn(r *http.Request, origin string) bool {
	page, err := url.Parse(origin)
	if err != nil || page.Host == "" || !strings.EqualFold(page.Host, r.Host) {
		return false
	}

	// After DNS rebinding, Origin and Host of a foreign page agree too. With TLS, the browser has checked the name. A
	// client without a user agent is no browser: some libraries send the broker's address as their origin.
	return r.TLS != nil || r.UserAgent() == "" || p.IsOwnHost(page.Hostname())
}

// IsOwnHost reports whether host, which has no port, cannot be a foreign DNS name that resolves to this broker.
func (p WebPages) IsOwnHost(host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	_, err := netip.ParseAddr(host)
	return err == nil || host == "" || host == "localhost" || (p.KnownHost != nil && p.KnownHost(host))
}
