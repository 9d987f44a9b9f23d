package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"wayside/edge"
)

// minSecret is the minimum length of an HMAC key in bytes, the output size of SHA-256.
const leastSecret = 32

var (
	errNoToken  = errors.New("token is not a valid JWT")
	errOtherKey = errors.New("token is signed with an unknown key")
)

// algorithms are the accepted JWS algorithms (RFC 7518, section 3.1).
var algorithms = []string{"HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384", "ES512"}

// token verifies a JWT. The subject is the role; of several subjects the first counts, as in Pulsar.
func (d *Doorman) token(text string) (login edge.Identity, err error) {
	if d.m.Secret == nil && d.m.Public == nil && d.m.KeySet == nil {
		return login, errors.New("token authentication is disabled: no auth.token key is set")
	}
	claims := jwt.MapClaims{}
	t, _, err := jwt.NewParser().ParseUnverified(text, claims)
	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		return login, errNoToken
	case err != nil || !slices.Contains(algorithms, t.Method.Alg()):
		return login, errOtherKey
	case t.Header["crit"] != nil:
		return login, errors.New("token has a crit header, and no extensions are supported")
	}
	if err := d.verify(t); err != nil {
		return login, err
	}
	login.Role, _ = claims["sub"].(string)
	if list, ok := claims["sub"].([]any); ok && len(list) > 0 {
		login.Role, _ = list[0].(string)
	}
	from, err := timeClaim(claims, "nbf")
	if err != nil {
		return login, err
	}
	if login.Expires, err = timeClaim(claims, "exp"); err != nil {
		return login, err
	}
	if wrong := Dates(fmt.Sprintf("token for role %.64q", login.Role), from, login.Expires, d.m.Clock()); wrong != "" {
		return login, errors.New(wrong)
	}
	return login, nil
}

// verify returns an error unless t is signed with a configured key or by the issuer.
func (d *Doorman) verify(t *jwt.Token) error {
	_, symmetric := t.Method.(*jwt.SigningMethodHMAC)
	key, err := d.tokenKey(symmetric)
	switch {
	case err == nil && signedWith(t, key):
		return nil
	case d.m.KeySet != nil && !symmetric:
		return d.issued(t)
	case err != nil:
		return err
	}
	return errOtherKey
}

// signedWith reports whether key verifies the signature of t. The library rejects a key whose
// type does not match the algorithm, so a public key cannot serve as an HMAC secret.
func signedWith(t *jwt.Token, key any) bool {
	_, err := jwt.Parse(t.Raw, func(*jwt.Token) (any, error) { return key, nil },
		jwt.WithValidMethods(algorithms), jwt.WithoutClaimsValidation())
	return err == nil
}

// timeClaim returns the time in a claim, or the zero time if the claim is absent. It does not
// use jwt.MapClaims.GetExpirationTime, which treats 0 as absent.
func timeClaim(claims jwt.MapClaims, name string) (time.Time, error) {
	const latest = 1 << 40 // seconds; beyond the year 30000
	value, present := claims[name]
	if !present {
		return time.Time{}, nil
	}
	seconds, ok := value.(float64)
	if !ok {
		return time.Time{}, fmt.Errorf("token claim %s is not a number", name)
	}
	return time.Unix(int64(min(max(seconds, 0), latest)), 0), nil
}

// tokenKey returns the configured secret or public key.
func (d *Doorman) tokenKey(symmetric bool) (key any, err error) {
	read, name := d.m.Public, "auth.token.public_key_file"
	if symmetric {
		read, name = d.m.Secret, "auth.token.secret_key_file"
	}
	if read == nil {
		return nil, fmt.Errorf("cannot verify the token's algorithm: %s is not set", name)
	}
	data, err := read()
	if err == nil && symmetric {
		return data, CheckSecret(data)
	}
	if err != nil {
		return nil, err
	}
	return publicKey(data)
}

// CheckSecret returns an error if data is too short for an HMAC key.
func CheckSecret(data []byte) error {
	if len(data) < leastSecret {
		return fmt.Errorf("secret has %d bytes, needs at least %d: create one with wayside token keygen", len(data), leastSecret)
	}
	return nil
}

// CheckPublicKey returns an error if data is not a supported public key in DER or PEM form.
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
		if curveMethod(k) != nil {
			return key, nil
		}
	}
	return nil, errors.New("not an RSA public key, or an ECDSA public key on P-256, P-384 or P-521")
}

// curveMethod returns the signing method for the curve of key, or nil if there is none.
func curveMethod(key *ecdsa.PublicKey) jwt.SigningMethod {
	return map[int]jwt.SigningMethod{256: jwt.SigningMethodES256, 384: jwt.SigningMethodES384, 521: jwt.SigningMethodES512}[key.Params().BitSize]
}

// toDER returns the content of the first PEM block in data, or data itself if there is none.
func unwrapped(data []byte) []byte {
	if block, _ := pem.Decode(data); block != nil {
		return block.Bytes
	}
	return data
}
