package daemon

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/uplink/api"
)

// slowCloud is an uplink whose cloud answers a test of the credentials only once it is fast.
type slowCloud struct {
	mu        sync.Mutex
	connected bool
	isFast    bool
	refusal   string
	renewals  int
}

func (s *slowCloud) change(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	do()
}

func (s *slowCloud) TryCredentials(ctx context.Context, _ bool) (refusal string, err error) {
	var isFast bool
	s.change(func() {
		isFast = s.isFast
		refusal = s.refusal
	})
	if isFast {
		return refusal, nil
	}

	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	<-ctx.Done()

	return "", ctx.Err()
}

func (s *slowCloud) RenewCredentials() { s.change(func() { s.renewals++ }) }

func (s *slowCloud) HasWorkingConnections() (connected bool) {
	s.change(func() { connected = s.connected })
	return connected
}

func TestUntestedTokenKeepsWorkingConnectionsUntilTheCloudAcceptsIt(t *testing.T) {
	for name, c := range map[string]struct {
		connected bool
		reloadIn  time.Duration // after the file has changed
		refusal   string
		untested  bool
		renewals  [2]int // after the reload, and once the cloud answers
	}{
		"accepted later":         {connected: true, untested: true, renewals: [2]int{0, 1}},
		"refused later":          {connected: true, untested: true, refusal: "no"},
		"during a periodic test": {connected: true, untested: true, reloadIn: 20 * time.Second, renewals: [2]int{0, 1}},
		"in an outage":           {renewals: [2]int{1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := slog.New(slog.DiscardHandler)
				cfg := config.Default()
				cfg.Uplink.TokenFile = filepath.Join(t.TempDir(), "token")
				cmdtest.WriteFile(t, cfg.Uplink.TokenFile, []byte("old"))
				_, files := creds.UplinkAuth(&cfg, log)

				cloud := &slowCloud{connected: c.connected, refusal: c.refusal}
				wantRenewals := func(want int) {
					t.Helper()
					cloud.change(func() {
						if cloud.renewals != want {
							t.Errorf("the connections were replaced %d times, want %d", cloud.renewals, want)
						}
					})
				}
				credentials := &cloudCredentials{log: log, uplink: cloud, files: files}
				credentials.prepare()
				go credentials.run(t.Context())

				cmdtest.WriteFile(t, cfg.Uplink.TokenFile, []byte("longer"))
				time.Sleep(c.reloadIn)

				var r api.ReloadResult
				credentials.reload(&r)
				if (r.CredentialsUntested != "") != c.untested || r.CredentialsRefused != "" {
					t.Errorf("the first reload: %+v", r)
				}

				time.Sleep(time.Hour)
				wantRenewals(c.renewals[0])

				cloud.change(func() { cloud.isFast = true })
				time.Sleep(credentialRetryInterval + time.Minute)
				wantRenewals(c.renewals[1])

				r = api.ReloadResult{}
				credentials.reload(&r)
				if r.CredentialsUntested != "" || (r.CredentialsRefused != "") != (c.refusal != "") {
					t.Errorf("the second reload: %+v", r)
				}
			})
		})
	}
}
