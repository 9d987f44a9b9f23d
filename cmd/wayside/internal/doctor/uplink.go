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

// checkUplink tries the way that the uplink will go, step by step.
func (d *doctor) checkUplink(ctx context.Context) {
	if d.Uplink.URL == "" {
		d.report(OK, "uplink", "off", "")
		return
	}
	hosts, err := uplink.Hosts(d.Uplink.URL)
	if err != nil {
		d.report(Fail, "uplink", err.Error(), "")
		return
	}
	auth, reached := d.checkUplinkCredentials(), false
	unreachable := Fail
	if len(hosts) > 1 {
		unreachable = Warn // the uplink needs only one of them
	}
	for _, host := range hosts {
		reached = d.checkHost(ctx, host, unreachable) || reached
	}
	if reached {
		d.checkConnection(ctx, auth)
	} else if len(hosts) > 1 {
		d.report(Fail, "uplink", "no host of uplink.url answers", "check names, ports, firewall and link")
	}
}

// checkHost resolves and dials one host:port of the cloud, and reports a failure with the given grade.
func (d *doctor) checkHost(ctx context.Context, hostName string, failure Severity) bool {
	name, _, _ := net.SplitHostPort(hostName) // uplink.Hosts has validated it
	start := time.Now()
	addresses, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		d.report(failure, "name", fmt.Sprintf("%s cannot be resolved: %v", name, exit.NetCause(err)), "check the name in uplink.url, the link and /etc/resolv.conf")
		return false
	}
	d.report(OK, "name", fmt.Sprintf("%s is %s, found in %v", name, strings.Join(addresses, ", "), time.Since(start).Round(time.Millisecond)), "")
	start = time.Now()
	if err := host.DialAny(ctx, hostName); err != nil {
		d.report(failure, "uplink", fmt.Sprintf("%s does not answer: %v", hostName, exit.NetCause(err)), "check port, firewall and link")
		return false
	}
	d.report(OK, "uplink", fmt.Sprintf("%s answers in %v", hostName, time.Since(start).Round(time.Millisecond)), "")
	return true
}

// checkUplinkCredentials looks at what proves who we are, before anything is dialled.
func (d *doctor) checkUplinkCredentials() uplink.Auth {
	auth, files := creds.UplinkAuth(&d.Config, slog.New(slog.DiscardHandler))
	d.checkFiles(files, "put it in place: without it the uplink sends nothing")
	if strings.HasPrefix(d.Uplink.URL, "pulsar://") && (auth.Token != nil || auth.Basic != nil || auth.OAuth2 != nil) {
		d.report(Warn, "credentials", "go to "+d.Uplink.URL+" for everybody on the way to read", "use pulsar+ssl://")
	}
	return auth
}

// checkConnection goes all the way: TLS, who we are, and a question about a topic.
func (d *doctor) checkConnection(ctx context.Context, auth uplink.Auth) {
	o := config.UplinkOptions(&d.Config, cmp.Or(d.Edge.ID, "doctor"))
	o.Auth = auth
	seen, err := uplink.Probe(ctx, o)
	if seen.Subject != "" {
		d.checkExpiry("certificate", uplink.CredentialInfo{Description: "the cloud's certificate for " + seen.Subject, NotAfter: seen.Expires})
	}
	if seen.Credentials.Description != "" && auth.OAuth2 == nil { // whose tokens renew themselves
		d.checkExpiry("credentials", seen.Credentials)
	}
	if err != nil {
		advice := "check uplink.url, uplink.tls and uplink.auth"
		if seen.Topic != "" {
			advice = "in the cloud its namespace has to exist, and this role has to have the right to produce there; or correct the route's to"
		}
		if time.Now().Before(host.EarliestTime()) {
			advice = "set the clock first: by it no certificate is valid"
		}
		d.report(Fail, "uplink", err.Error(), advice)
		return
	}
	d.report(OK, "uplink", "the cloud lets us in, and knows "+seen.Topic, "")
}
