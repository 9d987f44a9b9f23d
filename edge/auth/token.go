package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math"
	"time"

	"wayside/edge"
)

// leastSecret is the shortest key of a token signed by HMAC, in bytes: as long as what
// SHA-256 gives.
const leastSecret = 32

// token reads a JWT: its subject is the role, the first one if there are several, as in the
// reference.
func (d *Doorman) token(text string) (login edge.Login, err error) {
	if d.m.Secret == nil && d.m.Public == nil && d.m.KeySet == nil {
		return login, errors.New("it shows a token, and no auth.token key is set")
	}
	t, err := parseJWS(text)
	if err != nil {
		return login, err
	}
	if err := d.verify(&t); err != nil {
		return login, err
	}
	var claims struct {
		Subject any     `json:"sub"`
		From    float64 `json:"nbf"` // s since 1970
		Until   float64 `json:"exp"`
	}
	if json.Unmarshal(t.claims, &claims) != nil {
		return login, errors.New("its token has dates that are none")
	}
	login.Role, _ = claims.Subject.(string)
	if list, ok := claims.Subject.([]any); ok && len(list) > 0 {
		login.Role, _ = list[0].(string)
	}
	login.Until = date(claims.Until)
	if wrong := Dates(fmt.Sprintf("its token for %.64q", login.Role), date(claims.From), login.Until, d.m.Clock()); wrong != "" {
		return login, errors.New(wrong)
	}
	return login, nil
}

// verify says why a token is signed neither with a key of this broker's nor by its issuer.
func (d *Doorman) verify(t *jws) error {
	key, err := d.tokenKey(t.family)
	switch {
	case err == nil && t.holds(key):
		return nil
	case d.m.KeySet != nil && t.family != "HS":
		return d.issued(t)
	case err != nil:
		return err
	}
	return errOtherKey
}

// date is a time in a token, zero for none.
func date(s float64) time.Time {
	const most = 1 << 40 // beyond the year 30000
	if s == 0 {
		return time.Time{}
	}
	return time.Unix(int64(math.Max(-most, math.Min(s, most))), 0)
}

// tokenKey is the key for a family of algorithms.
func (d *Doorman) tokenKey(family string) (key any, err error) {
	read, name := d.m.Public, "auth.token.public_key_file"
	if family == "HS" {
		read, name = d.m.Secret, "auth.token.secret_key_file"
	}
	if read == nil {
		return nil, fmt.Errorf("its token is signed in a way for which %s is not set", name)
	}
	data, err := read()
	if err == nil && family == "HS" {
		return data, CheckSecret(data)
	}
	if err != nil {
		return nil, err
	}
	return publicKey(data)
}

// CheckSecret says why a key for HMAC is no good.
func CheckSecret(data []byte) error {
	if len(data) < leastSecret {
		return fmt.Errorf("has %d bytes, and needs %d: wayside token keys makes one", len(data), leastSecret)
	}
	return nil
}

// CheckPublic says why a public key is no good.
func CheckPublic(data []byte) error {
	_, err := publicKey(data)
	return err
}

func publicKey(data []byte) (crypto.PublicKey, error) {
	key, _ := x509.ParsePKIXPublicKey(unwrapped(data))
	switch k := key.(type) {
	case *rsa.PublicKey:
		return key, nil
	case *ecdsa.PublicKey:
		if hashOf(k) != 0 {
			return key, nil
		}
	}
	return nil, errors.New("holds no public key for RSA, or for ECDSA on P-256, P-384 or P-521")
}

// unwrapped is the DER in a PEM, or what is none as it is.
func unwrapped(data []byte) []byte {
	if block, _ := pem.Decode(data); block != nil {
		return block.Bytes
	}
	return data
}
