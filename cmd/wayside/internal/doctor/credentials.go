package doctor

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/edge/auth"
	"wayside/uplink"
)

// files looks at those that prove something.
func (d *doctor) files(files []*creds.Renewed, advice string) {
	for _, f := range files {
		if _, err := f.Read(); err != nil {
			d.say(Wrong, "credentials", fmt.Sprintf("%s: %v", f.Key, err), advice)
			continue
		}
		d.say(well, "credentials", f.Key+" can be used", "")
		secret := f.Names[len(f.Names)-1] // a key stands behind its certificate
		public := strings.HasSuffix(f.Key, "ca_file") || f.Key == "auth.token.public_key_file" || f.Key == "auth.token.jwks_file"
		if info, err := os.Stat(secret); err == nil && !public && info.Mode()&0o004 != 0 {
			d.say(worry, "credentials", secret+" can be read by everybody on this machine", "chmod o-r "+secret)
		}
	}
}

// doorway looks at what clients are shown, and at what they are judged by.
func (d *doctor) doorway(ctx context.Context) {
	w := creds.NewDoorway(&d.Config, slog.New(slog.DiscardHandler))
	d.files(w.Files, "put it in place: clients that need it are not let in")
	if w.Issuer != nil {
		if _, err := w.Issuer.Fetch(ctx); err != nil {
			d.say(Wrong, "credentials", "auth.token.jwks_url: "+err.Error(), "check the URL and the link")
		} else {
			d.say(well, "credentials", "auth.token.jwks_url can be used", "")
		}
	}
	if c := w.Shown(); c != nil {
		d.ends("certificate", uplink.CredentialInfo{Description: "this broker's certificate for " + auth.Holder(c), NotBefore: c.NotBefore, NotAfter: c.NotAfter})
		d.certificateCovers(c)
	}
}

// certificateCovers checks that TLS clients can verify the host that lookups send them to.
func (d *doctor) certificateCovers(c *x509.Certificate) {
	if d.Listen.Advertised == "" || d.Listen.PulsarTLS == "" {
		return
	}
	host := config.AdvertisedHost(d.Listen.Advertised)
	if err := c.VerifyHostname(host); err != nil {
		d.say(Wrong, "certificate", fmt.Sprintf("tls.cert_file does not cover %s, the host of listen.advertised: %v", host, err),
			"add the host to the certificate's subject alternative names, or change listen.advertised")
		return
	}
	d.say(well, "certificate", "tls.cert_file covers "+host+", the host of listen.advertised", "")
}

// ends tells until when something is valid.
func (d *doctor) ends(thing string, p uplink.CredentialInfo) {
	dates := auth.Dates(p.Description, p.NotBefore, p.NotAfter, time.Now())
	switch until := p.NotAfter.UTC().Format(time.DateOnly); {
	case p.NotAfter.IsZero():
		d.say(well, thing, p.Description+" has no end", "")
	case dates != "":
		d.say(Wrong, thing, dates, "")
	case creds.EndsSoon(p):
		d.say(worry, thing, fmt.Sprintf("%s is valid until %s, %d days from now", p.Description, until, int(time.Until(p.NotAfter).Hours()/24)), "have it renewed")
	default:
		d.say(well, thing, fmt.Sprintf("%s is valid until %s", p.Description, until), "")
	}
}
