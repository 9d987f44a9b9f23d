package main

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"wayside/cmd/wayside/internal/cmdtest"
)

// An issuer's token comes in at both doors, by file and by URL, and after a start without the issuer.
func TestIssuersKeysOutliveTheLink(t *testing.T) {
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	set := fmt.Sprintf(`{"keys":[{"kty":"RSA","n":%q,"e":"AQAB"}]}`, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	token, _ := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"sub": "pump", "aud": "edge"}).SignedString(key)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, set) }))
	defer issuer.Close()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "keys")
	cmdtest.WriteFile(t, file, []byte(set))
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
