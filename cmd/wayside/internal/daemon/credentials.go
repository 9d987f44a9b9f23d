package daemon

import (
	"context"
	"fmt"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/metrics"
	"wayside/uplink"
)

var certificateExpiry = &metrics.Family{
	Name: "wayside_certificate_expiry_timestamp_seconds", Help: "When the certificate that clients are shown ends, seconds since 1970.", NoCluster: true,
}

func (s *server) certificateCollector() metrics.Collector {
	return metrics.Collector{Families: []*metrics.Family{certificateExpiry}, Collect: func(to *metrics.Scrape) {
		if c := s.inbound.Certificate(); c != nil {
			to.Put(certificateExpiry, float64(c.NotAfter.Unix()))
		}
	}}
}

// loadInboundCredentials looks at the files. Where the data directory is there already, a start goes on
// without them: who needs them is not let in until they are in place, all others are served.
func (s *server) loadInboundCredentials() error {
	s.inbound = creds.NewInbound(&s.Config, s.log)
	if s.Auth.Enabled && len(s.Auth.Superusers) == 0 {
		s.log.Warn("auth.superuser_roles names nobody: no role can grant rights or see the status")
	}
	return s.loadFiles(s.inbound.Files, "clients that need this file are not let in, others are")
}

// loadFiles reads files for the first time. Only on a first start somebody is there to help.
func (s *server) loadFiles(files []*creds.ReloadingFile, message string) error {
	for _, f := range files {
		if _, err := f.Read(); err != nil {
			if !s.dataDir.Exists {
				return &exit.Error{Code: exit.Usage, Lines: []string{fmt.Sprintf("cannot use %s: %v", f.Key, err)}}
			}
			s.log.Error(message, "key", f.Key, "problem", err)
		}
	}
	return nil
}

// startJWKSRefresh keeps the set fresh while the broker runs.
func (s *server) startJWKSRefresh() error {
	k := s.inbound.JWKS
	if k == nil {
		return nil
	}
	k.Load(s.store)
	ctx, cancel := context.WithCancel(context.Background())
	var following sync.WaitGroup
	following.Go(func() { k.Run(ctx, s.store) })
	s.push("key set", func(context.Context) error {
		cancel()
		following.Wait()
		return nil
	})
	return nil
}

// uplinkCredentialWarnings reports credentials that cannot be loaded or expire soon.
func (s *server) uplinkCredentialWarnings(st *uplink.Status) (warnings []string) {
	for _, f := range s.uplinkFiles {
		if text := f.Warning(); text != "" {
			warnings = append(warnings, text)
		}
	}
	if s.Uplink.OAuth2KeyFile == "" && creds.ExpiresSoon(st.Credentials) { // OAuth2's tokens renew themselves
		warnings = append(warnings, fmt.Sprintf("%s is valid until %s: have it renewed", st.Credentials.Description, st.Credentials.NotAfter.UTC().Format(time.DateOnly)))
	}
	return warnings
}
