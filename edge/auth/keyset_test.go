package auth

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"wayside/edge"
)

func TestTokensOfAnIssuer(t *testing.T) {
	curved, _ := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	own, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	plain, _ := rsa.GenerateKey(rand.Reader, 2048)
	point, _ := curved.PublicKey.Bytes()
	code, secret := base64.RawURLEncoding.EncodeToString, []byte(strings.Repeat("k", 32))
	set := fmt.Appendf(nil, `{"keys":[{"kty":"OKP"}, {"kty":"oct","k":%q}, {"kty":"EC","kid":"e","crv":"P-384","x":%q,"y":%q},
		{"kty":"RSA","kid":"r","use":"sig","n":%q,"e":"AQAB"}, {"kty":"RSA","kid":"enc","use":"enc","n":%[4]q,"e":"AQAB"}]}`,
		code(secret), code(point[1:49]), code(point[49:]), code(plain.N.Bytes()))
	missed := false
	d := New(Methods{Clock: time.Now, Public: fixed(der(t, &own.PublicKey)), Audience: "edge", Issuer: "us",
		KeySet: func() ([]byte, error) { return set, nil }, KeyMissed: func() { missed = true }})
	rs := jwt.SigningMethodRS256
	var good edge.Identity
	for name, c := range map[string]struct {
		method   jwt.SigningMethod
		key      any
		id       string
		aud, iss any
		why      string
	}{
		"RSA":                      {rs, plain, "r", "edge", "us", ""},
		"ECDSA, several audiences": {jwt.SigningMethodES384, curved, "e", []any{[]int{1}, "edge"}, "us", ""},
		"no key ID":                {rs, plain, "", "edge", "us", ""},
		"local public key":         {jwt.SigningMethodES256, own, "", nil, nil, ""},
		"encryption key":           {rs, plain, "enc", "edge", "us", "unknown key"},
		"symmetric key":            {jwt.SigningMethodHS256, secret, "", "edge", "us", "secret_key_file"},
		"wrong audience":           {rs, plain, "r", "shop", "us", "auth.token.audience"},
		"no audience":              {rs, plain, "r", nil, "us", "auth.token.audience"},
		"wrong issuer":             {rs, plain, "r", "edge", map[string]int{}, "auth.token.issuer"},
	} {
		token := jwt.NewWithClaims(c.method, jwt.MapClaims{"sub": "pump", "aud": c.aud, "iss": c.iss})
		token.Header["kid"], missed = c.id, false
		text, _ := token.SignedString(c.key)
		login, err := d.Authenticate(t.Context(), edge.Credentials{Method: "token", Data: []byte(text)})
		if (login.Role == "pump") != (c.why == "") || !strings.Contains(fmt.Sprint(err), c.why) || missed != (c.why == "unknown key") {
			t.Errorf("%s: role %q, error %v, OnUnknownKey called: %v", name, login.Role, err, missed)
		}
		if name == "RSA" {
			good = login
		}
	}
	held := d.Valid(good)
	set = []byte(`{"keys":[{"kty":"EC","crv":"P-256","x":"AQ","y":"AQ"}]}`)
	if keys, err := keySet(set); !held || d.Valid(good) || len(keys) > 0 || err != nil || CheckKeySet([]byte("{}")) == nil {
		t.Error("an identity stays valid after its key was removed, or an invalid key or JWKS is accepted")
	}
}
