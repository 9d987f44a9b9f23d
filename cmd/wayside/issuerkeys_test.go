package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"wayside/edge/edgetest"
)

// An issuer's token comes in at both doors, by file and by URL, and after a start without the issuer.
func TestIssuersKeysOutliveTheLink(t *testing.T) {
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	set := fmt.Sprintf(`{"keys":[{"kty":"RSA","n":%q,"e":"AQAB"}]}`, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	token, _ := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"sub": "pump", "aud": "edge"}).SignedString(key)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, set) }))
	defer issuer.Close()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "keys")
	put(t, file, []byte(set))
	for _, life := range []struct {
		from, logs, remark, answer string
		status                     int
	}{
		{"url=" + issuer.URL, "the issuer's keys are taken", "", "CONNECTED", 200},
		{"url=" + issuer.URL, "the issuer's keys cannot be fetched", "auth_credentials", "CONNECTED", 200},
		{"url=" + issuer.URL + "/other", "the issuer's keys cannot be fetched", "auth_credentials", "ERROR", 401},
		{"file=" + file, "ready", "", "CONNECTED", 200},
	} {
		g := &guarded{serve(t, dir, sets("auth.enabled=true", "auth.token.audience=edge", "auth.token.jwks_"+life.from)...), map[string]string{"pump": token}}
		g.logged(life.logs)
		_, answer := g.dial("pump")
		status, _ := g.as("pump", "GET /admin/v2/clusters")
		if _, health := g.get("/readyz"); !strings.HasPrefix(answer, life.answer) || status != life.status || !strings.Contains(health, life.remark) {
			t.Errorf("%+v: %s, %d, %s", life, answer, status, health)
		}
		g.end()
		issuer.Close()
	}
}

// countingIssuer answers a good set so many times, and then nonsense.
type countingIssuer struct{ asked, good atomic.Int64 }

func (c *countingIssuer) RoundTrip(*http.Request) (*http.Response, error) {
	text := `{"keys":[{"kty":"RSA","n":"q83v","e":"AQAB"}]}`
	if c.asked.Add(1) > c.good.Load() {
		text = "<html>a hotel's welcome page"
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(text))}, nil
}

func TestIssuerIsAskedSeldom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, issuer := edgetest.NewMemStore(), &countingIssuer{}
		defer store.Close()
		k := newIssuerKeys("https://issuer.example/keys", slog.New(slog.DiscardHandler))
		k.transport = issuer
		issuer.good.Store(15)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.follow(ctx, store)
		if time.Sleep(2*time.Hour + time.Minute); issuer.asked.Load() != 3 {
			t.Errorf("asked %d times in two quiet hours", issuer.asked.Load())
		}
		for range 3600 {
			k.missed()
			time.Sleep(time.Second)
		}
		if issuer.asked.Load() != 15 {
			t.Errorf("asked %d times in an hour of strange tokens", issuer.asked.Load()-3)
		}
		time.Sleep(time.Hour)
		if set, _ := k.read(); !strings.Contains(string(set), "RSA") || k.complaint() == "" || issuer.asked.Load() > 15+25 {
			t.Errorf("after an hour of nonsense: %s, %q, asked %d times", set, k.complaint(), issuer.asked.Load()-15)
		}
	})
}
