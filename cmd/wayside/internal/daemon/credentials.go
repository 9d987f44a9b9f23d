package daemon

import (
	"context"
	"fmt"
	"time"

	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink"
)

// loadInboundCredentials reads the credential files of the listeners.
func (s *server) loadInboundCredentials() error {
	s.inbound = creds.NewInbound(&s.Config, s.log)
	if s.Auth.Enabled && len(s.Auth.Superusers) == 0 {
		s.log.Warn("auth.superuser_roles is empty; no client can grant permissions or read the status")
	}
	return s.loadFiles(s.inbound.Files, "failed to load a credential file; clients that need it are rejected")
}

// loadFiles reads files for the first time. A failure is fatal only on the first start, when an
// operator is present. Later starts log message and continue, so that an unattended device keeps
// serving.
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

// startJWKSRefresh refreshes the JWKS in the background until shutdown.
func (s *server) startJWKSRefresh() error {
	k := s.inbound.JWKS
	if k == nil {
		return nil
	}
	k.Load(s.store)
	s.runUntilStop("JWKS refresh", func(ctx context.Context) { k.Run(ctx, s.store) })
	return nil
}

// uplinkCredentialWarnings reports credentials that cannot be loaded or expire soon.
func (s *server) uplinkCredentialWarnings(st *uplink.Status) (warnings []string) {
	for _, f := range s.uplinkFiles {
		if text := f.Warning(); text != "" {
			warnings = append(warnings, text)
		}
	}
	if s.Uplink.OAuth2KeyFile == "" && creds.ExpiresSoon(st.Credentials) { // OAuth2 tokens are renewed automatically
		warnings = append(warnings, fmt.Sprintf("%s expires on %s; renew it", st.Credentials.Description, st.Credentials.NotAfter.UTC().Format(time.DateOnly)))
	}
	return warnings
}
