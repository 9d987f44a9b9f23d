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
	"wayside/edge/listener"
	"wayside/uplink"
)

// checkFiles looks at those that prove something.
func (d *doctor) checkFiles(files []*creds.ReloadingFile, advice string) {
	for _, f := range files {
		if _, err := f.Read(); err != nil {
			d.report(Fail, "credentials", fmt.Sprintf("%s: %v", f.Key, err), advice)
			continue
		}
		d.report(OK, "credentials", f.Key+" can be used", "")
		secret := f.Paths[len(f.Paths)-1] // a key stands behind its certificate
		public := strings.HasSuffix(f.Key, "ca_file") || f.Key == "auth.token.public_key_file" || f.Key == "auth.token.jwks_file"
		if info, err := os.Stat(secret); err == nil && !public && info.Mode()&0o004 != 0 {
			d.report(Warn, "credentials", secret+" can be read by everybody on this machine", "chmod o-r "+secret)
		}
	}
}

// checkInboundAuth looks at what clients are shown, and at what they are judged by.
func (d *doctor) checkInboundAuth(ctx context.Context) {
	w := creds.NewInbound(&d.Config, slog.New(slog.DiscardHandler))
	d.checkFiles(w.Files, "put it in place: clients that need it are not let in")
	if w.JWKS != nil {
		if _, err := w.JWKS.Fetch(ctx); err != nil {
			d.report(Fail, "credentials", "auth.token.jwks_url: "+err.Error(), "check the URL and the link")
		} else {
			d.report(OK, "credentials", "auth.token.jwks_url can be used", "")
		}
	}
	if c := w.Certificate(); c != nil {
		d.checkExpiry("certificate", uplink.CredentialInfo{Description: "this broker's certificate for " + listener.CertificateName(c), NotBefore: c.NotBefore, NotAfter: c.NotAfter})
		d.checkCertificateHost(c)
	}
}

// checkCertificateHost checks that TLS clients can verify the host that lookups send them to.
func (d *doctor) checkCertificateHost(c *x509.Certificate) {
	if d.Listen.Advertised == "" || d.Listen.PulsarTLS == "" {
		return
	}
	host := config.AdvertisedHost(d.Listen.Advertised)
	if err := c.VerifyHostname(host); err != nil {
		d.report(Fail, "certificate", fmt.Sprintf("tls.cert_file does not cover %s, the host of listen.advertised: %v", host, err),
			"add the host to the certificate's subject alternative names, or change listen.advertised")
		return
	}
	d.report(OK, "certificate", "tls.cert_file covers "+host+", the host of listen.advertised", "")
}

// checkExpiry tells until when something is valid.
func (d *doctor) checkExpiry(check string, p uplink.CredentialInfo) {
	dates := listener.ExplainValidity(p.Description, p.NotBefore, p.NotAfter, time.Now())
	switch until := p.NotAfter.UTC().Format(time.DateOnly); {
	case p.NotAfter.IsZero():
		d.report(OK, check, p.Description+" has no end", "")
	case dates != "":
		d.report(Fail, check, dates, "")
	case creds.ExpiresSoon(p):
		d.report(Warn, check, fmt.Sprintf("%s is valid until %s, %d days from now", p.Description, until, int(time.Until(p.NotAfter).Hours()/24)), "have it renewed")
	default:
		d.report(OK, check, fmt.Sprintf("%s is valid until %s", p.Description, until), "")
	}
}
