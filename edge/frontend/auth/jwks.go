package auth

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math"
	"strings"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
)

// Limits on the work that one token can cause.
const (
	maxJWKSKeys = 32
	maxRSABits  = 8192
)

// signingKey is a key of a JWKS that can verify signatures.
type signingKey struct {
	id  string // "kid"; may be empty
	key crypto.PublicKey
}

// CheckJWKS returns an error if data is not a usable JSON Web Key Set.
func CheckJWKS(data []byte) error {
	_, err := parseJWKS(data)
	return err
}

// parseJWKS returns the RSA and ECDSA signature keys of a JSON Web Key Set. As RFC 7517 requires,
// it ignores other and invalid keys. That includes symmetric keys, because a JWKS is public. An
// empty result is not an error: the issuer has withdrawn its keys.
func parseJWKS(data []byte) (keys []signingKey, err error) {
	var set struct{ Keys []json.RawMessage }
	if json.Unmarshal(data, &set) != nil || set.Keys == nil {
		return nil, errors.New(`not a JWKS: want a JSON object with "keys", as served at the issuer's jwks_uri`)
	}
	for _, raw := range set.Keys {
		k, err := parseJWK(raw)
		if err != nil || k.Use != "" && k.Use != "sig" {
			continue
		}
		switch key := k.Public().Key.(type) {
		case *ecdsa.PublicKey:
			keys = append(keys, signingKey{k.KeyID, key})
		case *rsa.PublicKey:
			validModulus := key.N.BitLen() > 0 && key.N.BitLen() <= maxRSABits
			if validModulus && key.E > 0 && key.E <= math.MaxInt32 {
				keys = append(keys, signingKey{k.KeyID, key})
			}
		}
	}
	if len(keys) > maxJWKSKeys {
		return nil, errors.New("JWKS has more than 32 keys")
	}
	return keys, nil
}

// parseJWK parses one key. It tolerates what some issuers publish and go-jose rejects: padded
// base64, EC coordinates of the wrong length, and malformed members that Wayside does not use.
func parseJWK(raw []byte) (key jose.JSONWebKey, err error) {
	var k struct{ Kty, Kid, Use, N, E, Crv, X, Y string }
	if err := json.Unmarshal(raw, &k); err != nil {
		return key, err
	}
	size := map[string]int{"P-256": 32, "P-384": 48, "P-521": 66}[k.Crv]
	canonical, _ := json.Marshal(map[string]string{ // cannot fail
		"kty": k.Kty, "kid": k.Kid, "use": k.Use, "crv": k.Crv,
		"n": canonicalInt(k.N, 0), "e": canonicalInt(k.E, 0), "x": canonicalInt(k.X, size), "y": canonicalInt(k.Y, size),
	})
	err = key.UnmarshalJSON(canonical)
	return key, err
}

// canonicalInt re-encodes a base64url integer without padding, in at least size bytes. It returns
// "" for invalid input.
func canonicalInt(text string, size int) string {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return ""
	}
	b = bytes.TrimLeft(b, "\x00")
	return base64.RawURLEncoding.EncodeToString(append(make([]byte, max(size-len(b), 0)), b...))
}

// verifyIssued returns an error unless the issuer has signed t for this broker.
func (p *Provider) verifyIssued(t *jwt.Token) error {
	data, err := p.cfg.JWKS()
	if err != nil {
		return err
	}
	keys, err := parseJWKS(data)
	if err != nil {
		return err
	}
	id, _ := t.Header["kid"].(string)
	for _, k := range keys {
		mayMatch := k.id == id || k.id == "" || id == ""
		if mayMatch && signedWith(t, k.key) {
			return p.checkAudience(t)
		}
	}
	if p.cfg.OnUnknownKey != nil {
		p.cfg.OnUnknownKey()
	}
	return errUnknownKey
}

// checkAudience checks the "iss" and "aud" claims. An issuer signs tokens for other services, and
// sometimes for other customers, with the same keys.
func (p *Provider) checkAudience(t *jwt.Token) error {
	claims, _ := t.Claims.(jwt.MapClaims)
	if p.cfg.Issuer != "" && claims["iss"] != p.cfg.Issuer {
		return errors.New("token issuer does not match auth.token.issuer")
	}
	audiences, _ := claims["aud"].([]any)
	for _, a := range append(audiences, claims["aud"]) {
		if a == p.cfg.Audience {
			return nil
		}
	}
	return errors.New("token audience does not match auth.token.audience")
}
