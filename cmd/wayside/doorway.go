package main

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
	"wayside/edge/auth"
)

var certificateEnd = &admin.Family{
	Name: "wayside_certificate_expiry_timestamp_seconds", Help: "When the certificate that clients are shown ends, seconds since 1970.", Plain: true,
}

func (b *server) certificateCollector() admin.Collector {
	return admin.Collector{Families: []*admin.Family{certificateEnd}, Collect: func(to *admin.Scrape) {
		if c := b.doorway.Certificate(); c != nil {
			to.Put(certificateEnd, float64(c.NotAfter.Unix()))
		}
	}}
}

// readDoors looks at the files. Where the data directory is there already, a start goes on
// without them: who needs them is not let in until they are in place, all others are served.
func (b *server) readDoors() error {
	b.doorway = creds.NewInbound(&b.Config, b.log)
	if b.Auth.Enabled && len(b.Auth.Superusers) == 0 {
		b.log.Warn("auth.superuser_roles names nobody: no role can grant rights or see the status")
	}
	return b.readFirst(b.doorway.Files, "clients that need this file are not let in, others are")
}

// readFirst reads files for the first time. Only on a first start somebody is there to help.
func (b *server) readFirst(files []*creds.ReloadingFile, otherwise string) error {
	for _, f := range files {
		if _, err := f.Read(); err != nil {
			if !b.data.Exists {
				return &exit.Error{Code: exit.Usage, Lines: []string{fmt.Sprintf("cannot use %s: %v", f.Key, err)}}
			}
			b.log.Error(otherwise, "key", f.Key, "problem", err)
		}
	}
	return nil
}

// secure makes a listener speak TLS.
func (b *server) secure(l net.Listener) net.Listener { return auth.Secure(l, b.doorway.TLS) }

// advertised are the addresses that clients are told, "" for the one that each has dialled.
// For those with TLS it is the same host, with the port that is listened on.
func (b *server) advertised() (plain, tls string) {
	configured := b.Listen.Advertised
	if configured == "" {
		return "", ""
	}
	if b.ports.pulsarTLS != nil {
		tls = "pulsar+ssl://" + config.WithPort(config.AdvertisedHost(configured), portOf(b.ports.pulsarTLS))
	}
	return config.WithPort(configured, portOf(b.ports.pulsar)), tls
}

// knownHosts returns a function that reports whether a DNS name is configured for this broker:
// in listen, or in the current TLS certificate.
func (b *server) knownHosts() func(string) bool {
	names := slices.Clone(b.Listen.AdminHosts)
	for _, address := range []string{b.Listen.Advertised, b.Listen.Admin, b.Listen.AdminTLS} {
		names = append(names, config.AdvertisedHost(address))
	}
	return func(host string) bool {
		if slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(strings.TrimSuffix(name, "."), host) }) {
			return true
		}
		certificate := b.doorway.Certificate()
		return certificate != nil && certificate.VerifyHostname(host) == nil
	}
}
