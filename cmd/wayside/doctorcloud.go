package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"wayside/edge/auth"
	"wayside/uplink"
)

// soon is how long before its end a certificate or token is worth a word.
const soon = 30 * 24 * time.Hour

// credentials looks at what proves who we are, before anything is dialled.
func (d *doctor) credentials() uplink.Auth {
	auth, files := cloudAuth(&d.Config, slog.New(slog.DiscardHandler))
	d.files(files, "put it in place: without it the uplink sends nothing")
	if strings.HasPrefix(d.Uplink.URL, "pulsar://") && (auth.Token != nil || auth.Basic != nil || auth.OAuth2 != nil) {
		d.say(worry, "credentials", "go to "+d.Uplink.URL+" for everybody on the way to read", "use pulsar+ssl://")
	}
	return auth
}

// files looks at those that prove something.
func (d *doctor) files(files []*renewed, advice string) {
	for _, f := range files {
		if _, err := f.read(); err != nil {
			d.say(wrong, "credentials", fmt.Sprintf("%s: %v", f.key, err), advice)
			continue
		}
		d.say(well, "credentials", f.key+" can be used", "")
		secret := f.names[len(f.names)-1] // a key stands behind its certificate
		public := strings.HasSuffix(f.key, "ca_file") || f.key == "auth.token.public_key_file" || f.key == "auth.token.jwks_file"
		if info, err := os.Stat(secret); err == nil && !public && info.Mode()&0o004 != 0 {
			d.say(worry, "credentials", secret+" can be read by everybody on this machine", "chmod o-r "+secret)
		}
	}
}

// doorway looks at what clients are shown, and at what they are judged by.
func (d *doctor) doorway(ctx context.Context) {
	w := newDoorway(&d.Config, slog.New(slog.DiscardHandler))
	d.files(w.files, "put it in place: clients that need it are not let in")
	if w.issuer != nil {
		if _, err := w.issuer.fetch(ctx); err != nil {
			d.say(wrong, "credentials", "auth.token.jwks_url: "+err.Error(), "check the URL and the link")
		} else {
			d.say(well, "credentials", "auth.token.jwks_url can be used", "")
		}
	}
	if c := w.shown(); c != nil {
		d.ends("certificate", uplink.Proof{What: "this broker's certificate for " + auth.Holder(c), From: c.NotBefore, Until: c.NotAfter})
		d.certificateCovers(c)
	}
}

// certificateCovers checks that TLS clients can verify the host that lookups send them to.
func (d *doctor) certificateCovers(c *x509.Certificate) {
	if d.Listen.Advertised == "" || d.Listen.PulsarTLS == "" {
		return
	}
	host := advertisedHost(d.Listen.Advertised)
	if err := c.VerifyHostname(host); err != nil {
		d.say(wrong, "certificate", fmt.Sprintf("tls.cert_file does not cover %s, the host of listen.advertised: %v", host, err),
			"add the host to the certificate's subject alternative names, or change listen.advertised")
		return
	}
	d.say(well, "certificate", "tls.cert_file covers "+host+", the host of listen.advertised", "")
}

// connect goes all the way: TLS, who we are, and a question about a topic.
func (d *doctor) connect(ctx context.Context, auth uplink.Auth) {
	o := uplinkOptions(&d.Config, cmp.Or(d.Edge.ID, "doctor"))
	o.Auth = auth
	seen, err := uplink.Probe(ctx, o)
	if seen.Subject != "" {
		d.ends("certificate", uplink.Proof{What: "the cloud's certificate for " + seen.Subject, Until: seen.Expires})
	}
	if seen.Own.What != "" && auth.OAuth2 == nil { // whose tokens renew themselves
		d.ends("credentials", seen.Own)
	}
	if err != nil {
		advice := "check uplink.url, uplink.tls and uplink.auth"
		if seen.Topic != "" {
			advice = "in the cloud its namespace has to exist, and this role has to have the right to produce there; or correct the route's to"
		}
		if time.Now().Before(earliestTime()) {
			advice = "set the clock first: by it no certificate is valid"
		}
		d.say(wrong, "uplink", err.Error(), advice)
		return
	}
	d.say(well, "uplink", "the cloud lets us in, and knows "+seen.Topic, "")
}

// ends tells until when something is valid.
func (d *doctor) ends(thing string, p uplink.Proof) {
	dates := auth.Dates(p.What, p.From, p.Until, time.Now())
	switch until := p.Until.UTC().Format(time.DateOnly); {
	case p.Until.IsZero():
		d.say(well, thing, p.What+" has no end", "")
	case dates != "":
		d.say(wrong, thing, dates, "")
	case endsSoon(p):
		d.say(worry, thing, fmt.Sprintf("%s is valid until %s, %d days from now", p.What, until, int(time.Until(p.Until).Hours()/24)), "have it renewed")
	default:
		d.say(well, thing, fmt.Sprintf("%s is valid until %s", p.What, until), "")
	}
}

// endsSoon reports whether a certificate or token ought to have been renewed: what lives for
// days only is renewed later than what lives for years.
func endsSoon(p uplink.Proof) bool {
	left := time.Until(p.Until)
	return !p.Until.IsZero() && left < soon && (p.From.IsZero() || left < p.Until.Sub(p.From)/4)
}
