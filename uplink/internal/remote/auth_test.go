package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// Secrets appear in no log, status or error, even if the cloud quotes them.
func TestSecretsAreRedacted(t *testing.T) {
	const secret = "hunter2-hunter2"
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json") // one document serves as both responses
		fmt.Fprintf(w, `{"token_endpoint": "http://%s/token", "access_token": "issued-token", "expires_in": 3600}`,
			r.Host)
	}))
	t.Cleanup(issuer.Close)
	key := fmt.Appendf(nil, `{"client_id": "pump-7", "client_secret": %q, "issuer_url": %q}`, secret, issuer.URL)
	for name, auth := range map[string]Auth{
		"token":  {Token: func() (string, error) { return secret, nil }},
		"basic":  {Basic: func() (string, string, error) { return "me", secret, nil }},
		"oauth2": {OAuth2: &OAuth2{Key: func() ([]byte, error) { return key, nil }}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := startDenyingBroker(t, func(data string) string {
				return "no authentication by " + data + ", that is " + secret
			})
			var output bytes.Buffer
			cfg := testConfig(cloud)
			cfg.Auth = auth
			cfg.Logger = slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelDebug}))
			wg := new(sync.WaitGroup)
			pool := NewPool(cfg, wg)
			_, err := pool.acquire(t.Context())
			if err == nil {
				t.Fatal("acquire succeeded, want an authentication error")
			}

			fmt.Fprintln(&output, err)
			pool.doubt.take(0) // let the official client see the error
			c, err := pool.acquire(t.Context())
			if err != nil {
				t.Fatal(err)
			}

			began := time.Now()
			_, err = c.TopicPartitions("t")
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("error = %v, want context.DeadlineExceeded", err)
			}

			reason, denied := pool.Describe(err, began)
			c.release()
			pool.Disconnect()
			wg.Wait()
			fmt.Fprintln(&output, reason, denied)
			text := output.String()
			if n := strings.Count(text, "no authentication by ***, that is ***"); n < 3 || !denied {
				t.Errorf("%d redacted messages, denied = %t; want at least 3, true", n, denied)
			}

			for _, planted := range append(pool.auth.secrets, secret) {
				if strings.Contains(text, planted) {
					t.Errorf("secret %q appears in\n%s", planted, text)
				}
			}
		})
	}
}

// startDenyingBroker returns the URL of a broker that rejects every CONNECT with reason(its auth data).
func startDenyingBroker(t *testing.T, reason func(data string) string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}

			go func() {
				p := wiretest.NewPeer(conn, time.Minute)
				defer p.Close()

				for got, err := p.Next(); err == nil; got, err = p.Next() {
					text := reason(string(got.GetConnect().GetAuthData()))
					// Next fails too
					_ = p.Send(&pulsarpb.CommandError{
						RequestId: new(uint64(0)),
						Error:     pulsarpb.ServerError_AuthenticationError.Enum(),
						Message:   &text,
					})
				}
			}()
		}
	}()

	return "pulsar://" + l.Addr().String()
}

func TestOAuth2AcceptsJSONLabeledAsText(t *testing.T) {
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain") // one document serves as both responses
		fmt.Fprintf(w, `{"token_endpoint": "http://%s/token", "access_token": "issued-token", "expires_in": 3600}`,
			r.Host)
	}))
	t.Cleanup(issuer.Close)
	key := fmt.Appendf(nil, `{"client_id": "pump-7", "client_secret": "secret", "issuer_url": %q}`, issuer.URL)
	cfg := testConfig("pulsar://127.0.0.1:1")
	cfg.Auth = Auth{OAuth2: &OAuth2{Key: func() ([]byte, error) { return key, nil }}}
	source := NewPool(cfg, new(sync.WaitGroup)).auth.oauth2
	if token, err := source.accessToken(); token != "issued-token" || err != nil {
		t.Errorf("got token %q and error %v, want the issued token", token, err)
	}
}
