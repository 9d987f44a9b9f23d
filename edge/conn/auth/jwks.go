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
	"slices"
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
		var k jwk
		if json.Unmarshal(raw, &k) != nil || (k.Use != "" && k.Use != "sig") {
			continue
		}

		if key := k.publicKey(); key != nil {
			keys = append(keys, signingKey{k.Kid, key})
		}
	}

	if len(keys) > maxJWKSKeys {
		return nil, errors.New("JWKS has more than 32 keys")
	}

	return keys, nil
}

// jwk holds the members of a JSON Web Key that Wayside uses (RFC 7518, section 6).
type jwk struct{ Kty, Kid, Use, N, E, Crv, X, Y string }

// publicKey returns the key, or nil if it is invalid or of another type.
func (k *jwk) publicKey() crypto.PublicKey {
	switch k.Kty {
	case "RSA":
		n := decodeInt(k.N)
		e := decodeInt(k.E)
		if fits(n, maxRSABits) && fits(e, 31) {
			return &rsa.PublicKey{N: n, E: int(e.Int64())}
		}
	case "EC":
		curve := map[string]elliptic.Curve{
			"P-256": elliptic.P256(),
			"P-384": elliptic.P384(),
			"P-521": elliptic.P521(),
		}[k.Crv]
		if curve == nil {
			return nil
		}

		bits := curve.Params().BitSize
		size := (bits + 7) / 8
		x := decodeInt(k.X)
		y := decodeInt(k.Y)
		if !fits(x, bits) || !fits(y, bits) {
			return nil
		}

		const uncompressed = 4 // SEC 1, section 2.3.3
		point := slices.Concat([]byte{uncompressed}, x.FillBytes(make([]byte, size)), y.FillBytes(make([]byte, size)))
		key, err := ecdsa.ParseUncompressedPublicKey(curve, point)
		if err == nil { // it checks that the point is on the curve
			return key
		}
	}

	return nil
}

// decodeInt decodes a base64url integer, or returns 0 for invalid input. It tolerates the padding and the
// added or missing leading zeros that some issuers publish.
func decodeInt(text string) *big.Int {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return new(big.Int)
	}

	return new(big.Int).SetBytes(b)
}

// fits reports whether n is positive and has at most the given number of bits.
func fits(n *big.Int, bits int) bool { return n.Sign() > 0 && n.BitLen() <= bits }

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
		if mayMatch && signedWith(t.Raw, k.key) {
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
