package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math/big"
	"strings"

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

type jwk struct{ Kty, Kid, Use, N, E, Crv, X, Y string }

// CheckJWKS returns an error if data is not a usable JSON Web Key Set.
func CheckJWKS(data []byte) error {
	_, err := parseJWKS(data)
	return err
}

// parseJWKS returns the RSA and ECDSA signature keys of a JSON Web Key Set. As RFC 7517 requires,
// it ignores other and invalid keys. That includes symmetric keys, because a JWKS is public. An
// empty result is not an error: the issuer has withdrawn its keys.
func parseJWKS(data []byte) (keys []signingKey, err error) {
	var set struct{ Keys []jwk }
	if json.Unmarshal(data, &set) != nil || set.Keys == nil {
		return nil, errors.New(`not a JWKS: want a JSON object with "keys", as served at the issuer's jwks_uri`)
	}
	for _, k := range set.Keys {
		if key := k.public(); key != nil && (k.Use == "" || k.Use == "sig") {
			keys = append(keys, signingKey{k.Kid, key})
		}
	}
	if len(keys) > maxJWKSKeys {
		return nil, errors.New("JWKS has more than 32 keys")
	}
	return keys, nil
}

// public is nil for what is no such key.
func (k *jwk) public() crypto.PublicKey {
	curve := map[string]elliptic.Curve{"P-256": elliptic.P256(), "P-384": elliptic.P384(), "P-521": elliptic.P521()}[k.Crv]
	switch {
	case k.Kty == "RSA":
		if n, e := number(k.N), number(k.E); n.Sign() > 0 && n.BitLen() <= maxRSABits && e.Sign() > 0 && e.BitLen() < 32 {
			return &rsa.PublicKey{N: n, E: int(e.Int64())}
		}
	case k.Kty == "EC" && curve != nil:
		x, y, size := number(k.X), number(k.Y), (curve.Params().BitSize+7)/8
		if max(x.BitLen(), y.BitLen()) > 8*size {
			return nil
		}
		point := make([]byte, 1+2*size)
		point[0] = 4 // not compressed, SEC 1 section 2.3.3
		x.FillBytes(point[1 : 1+size])
		y.FillBytes(point[1+size:])
		if key, err := ecdsa.ParseUncompressedPublicKey(curve, point); err == nil {
			return key
		}
	}
	return nil
}

// number is 0 for what is none.
func number(text string) *big.Int {
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		raw = nil
	}
	return new(big.Int).SetBytes(raw)
}

// verifyIssued returns an error unless the issuer has signed t for this broker.
func (d *Provider) verifyIssued(t *jwt.Token) error {
	data, err := d.cfg.JWKS()
	if err != nil {
		return err
	}
	keys, err := parseJWKS(data)
	if err != nil {
		return err
	}
	id, _ := t.Header["kid"].(string)
	for _, k := range keys {
		if (k.id == id || k.id == "" || id == "") && signedWith(t, k.key) {
			return d.checkAudience(t)
		}
	}
	if d.cfg.OnUnknownKey != nil {
		d.cfg.OnUnknownKey()
	}
	return errUnknownKey
}

// checkAudience checks the "iss" and "aud" claims. An issuer signs tokens for other services, and
// sometimes for other customers, with the same keys.
func (d *Provider) checkAudience(t *jwt.Token) error {
	claims, _ := t.Claims.(jwt.MapClaims)
	if d.cfg.Issuer != "" && claims["iss"] != d.cfg.Issuer {
		return errors.New("token issuer does not match auth.token.issuer")
	}
	audiences, _ := claims["aud"].([]any)
	for _, a := range append(audiences, claims["aud"]) {
		if a == d.cfg.Audience {
			return nil
		}
	}
	return errors.New("token audience does not match auth.token.audience")
}
