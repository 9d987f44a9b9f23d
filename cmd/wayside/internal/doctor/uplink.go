package doctor

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/uplink"
)

// cloud tries the way that the uplink will go, step by step.
func (d *doctor) cloud(ctx context.Context) {
	if d.Uplink.URL == "" {
		d.say(well, "uplink", "off", "")
		return
	}
	hosts, err := uplink.Hosts(d.Uplink.URL)
	if err != nil {
		d.say(Wrong, "uplink", err.Error(), "")
		return
	}
	auth, reached := d.credentials(), false
	unreachable := Wrong
	if len(hosts) > 1 {
		unreachable = worry // the uplink needs only one of them
	}
	for _, host := range hosts {
		reached = d.host(ctx, host, unreachable) || reached
	}
	if reached {
		d.connect(ctx, auth)
	} else if len(hosts) > 1 {
		d.say(Wrong, "uplink", "no host of uplink.url answers", "check names, ports, firewall and link")
	}
}

// host resolves and dials one host:port of the cloud, and reports a failure with the given grade.
func (d *doctor) host(ctx context.Context, hostName string, failure grade) bool {
	name, _, _ := net.SplitHostPort(hostName) // uplink.Hosts has validated it
	began := time.Now()
	addresses, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		d.say(failure, "name", fmt.Sprintf("%s cannot be resolved: %v", name, exit.RootCause(err)), "check the name in uplink.url, the link and /etc/resolv.conf")
		return false
	}
	d.say(well, "name", fmt.Sprintf("%s is %s, found in %v", name, strings.Join(addresses, ", "), time.Since(began).Round(time.Millisecond)), "")
	began = time.Now()
	if err := host.Reach(ctx, hostName); err != nil {
		d.say(failure, "uplink", fmt.Sprintf("%s does not answer: %v", hostName, exit.RootCause(err)), "check port, firewall and link")
		return false
	}
	d.say(well, "uplink", fmt.Sprintf("%s answers in %v", hostName, time.Since(began).Round(time.Millisecond)), "")
	return true
}

// credentials looks at what proves who we are, before anything is dialled.
func (d *doctor) credentials() uplink.Auth {
	auth, files := creds.CloudAuth(&d.Config, slog.New(slog.DiscardHandler))
	d.files(files, "put it in place: without it the uplink sends nothing")
	if strings.HasPrefix(d.Uplink.URL, "pulsar://") && (auth.Token != nil || auth.Basic != nil || auth.OAuth2 != nil) {
		d.say(worry, "credentials", "go to "+d.Uplink.URL+" for everybody on the way to read", "use pulsar+ssl://")
	}
	return auth
}

// connect goes all the way: TLS, who we are, and a question about a topic.
func (d *doctor) connect(ctx context.Context, auth uplink.Auth) {
	o := config.UplinkOptions(&d.Config, cmp.Or(d.Edge.ID, "doctor"))
	o.Auth = auth
	seen, err := uplink.Probe(ctx, o)
	if seen.Subject != "" {
		d.ends("certificate", uplink.CredentialInfo{Description: "the cloud's certificate for " + seen.Subject, NotAfter: seen.Expires})
	}
	if seen.Credentials.Description != "" && auth.OAuth2 == nil { // whose tokens renew themselves
		d.ends("credentials", seen.Credentials)
	}
	if err != nil {
		advice := "check uplink.url, uplink.tls and uplink.auth"
		if seen.Topic != "" {
			advice = "in the cloud its namespace has to exist, and this role has to have the right to produce there; or correct the route's to"
		}
		if time.Now().Before(host.EarliestTime()) {
			advice = "set the clock first: by it no certificate is valid"
		}
		d.say(Wrong, "uplink", err.Error(), advice)
		return
	}
	d.say(well, "uplink", "the cloud lets us in, and knows "+seen.Topic, "")
}
