package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"wayside/edge"
	"wayside/edge/conn/listener"
)

// minSecret is the minimum length of an HMAC key in bytes, the output size of SHA-256.
const minSecret = 32

var (
	errMalformedToken = errors.New("token is not a valid JWT")
	errUnknownKey     = errors.New("token is signed with an unknown key")
)

// algorithms are the accepted JWS algorithms (RFC 7518, section 3.1).
var algorithms = []string{"HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384", "ES512"}

// verifyToken verifies a JWT. The subject is the role; of several subjects the first counts, as in Pulsar.
func (p *Provider) verifyToken(text string) (identity edge.Identity, err error) {
	if p.cfg.Secret == nil && p.cfg.PublicKey == nil && p.cfg.JWKS == nil {
		return identity, errors.New("token authentication is disabled: no auth.token key is set")
	}

	claims := jwt.MapClaims{}
	t, _, err := jwt.NewParser().ParseUnverified(text, claims)

	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		return identity, errMalformedToken
	case err != nil || !slices.Contains(algorithms, t.Method.Alg()):
		return identity, errUnknownKey
	case t.Header["crit"] != nil:
		return identity, errors.New("token has a crit header, and no extensions are supported")
	}

	if err := p.verifySignature(t); err != nil {
		return identity, err
	}

	identity.Role, _ = claims["sub"].(string)
	if list, ok := claims["sub"].([]any); ok && len(list) > 0 {
		identity.Role, _ = list[0].(string)
	}

	notBefore, err := timeClaim(claims, "nbf")
	if err != nil {
		return identity, err
	}

	if identity.Expires, err = timeClaim(claims, "exp"); err != nil {
		return identity, err
	}

	problem := listener.ExplainValidity(fmt.Sprintf("token for role %.64q", identity.Role), notBefore,
		identity.Expires, p.cfg.Clock())
	if problem != "" {
		return identity, errors.New(problem)
	}

	return identity, nil
}

// verifySignature returns an error unless t is signed with a configured key or by the issuer.
func (p *Provider) verifySignature(t *jwt.Token) error {
	_, symmetric := t.Method.(*jwt.SigningMethodHMAC)
	key, err := p.tokenKey(symmetric)
	switch {
	case err == nil && signedWith(t.Raw, key):
		return nil
	case p.cfg.JWKS != nil && !symmetric:
		return p.verifyIssued(t)
	case err != nil:
		return err
	}

	return errUnknownKey
}

// signedWith reports whether key verifies the signature of token. The library rejects a key whose
// type does not match the algorithm, so a public key cannot serve as an HMAC secret.
func signedWith(token string, key any) bool {
	_, err := jwt.Parse(token, func(*jwt.Token) (any, error) { return key, nil },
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
func (p *Provider) tokenKey(symmetric bool) (key any, err error) {
	read := p.cfg.PublicKey
	name := "auth.token.public_key_file"
	if symmetric {
		read = p.cfg.Secret
		name = "auth.token.secret_key_file"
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
	if len(data) < minSecret {
		return fmt.Errorf("secret has %d bytes, needs at least %d: create one with wayside token keygen",
			len(data), minSecret)
	}

	return nil
}

// CheckPublicKey returns an error if data is not a supported public key in DER or PEM form.
func CheckPublicKey(data []byte) error {
	_, err := publicKey(data)
	return err
}

func publicKey(data []byte) (crypto.PublicKey, error) {
	key, _ := x509.ParsePKIXPublicKey(toDER(data))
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
	return map[int]jwt.SigningMethod{
		256: jwt.SigningMethodES256,
		384: jwt.SigningMethodES384,
		521: jwt.SigningMethodES512,
	}[key.Params().BitSize]
}

// toDER returns the content of the first PEM block in data, or data itself if there is none.
func toDER(data []byte) []byte {
	if block, _ := pem.Decode(data); block != nil {
		return block.Bytes
	}

	return data
}

// NewSecret returns a random HMAC key of the same size as "pulsar tokens create-secret-key" does.
func NewSecret() []byte {
	key := make([]byte, minSecret)
	rand.Read(key)
	return key
}

// Sign returns a token for role. key is an HMAC secret, or a private key in PKCS #8, PKCS #1 or SEC 1, as DER or PEM.
// A zero expires creates a token that never expires.
func Sign(key []byte, role string, expires time.Time) (string, error) {
	if role == "" || len(role) > maxRole {
		return "", fmt.Errorf("role must have 1 to %d bytes", maxRole)
	}

	if edge.IsReservedRole(role) {
		return "", fmt.Errorf("role %q is reserved for the broker", role)
	}

	claims := jwt.MapClaims{"sub": role}
	if !expires.IsZero() {
		claims["exp"] = expires.Unix()
	}

	if CheckPublicKey(key) == nil {
		return "", errors.New("cannot sign with a public key: use the private key")
	}

	switch private := privateKey(key).(type) {
	case *rsa.PrivateKey:
		return jwt.NewWithClaims(jwt.SigningMethodRS256, claims).SignedString(private)
	case *ecdsa.PrivateKey:
		return jwt.NewWithClaims(curveMethod(&private.PublicKey), claims).SignedString(private)
	}

	if block, _ := pem.Decode(key); block != nil { // As a secret, it would sign tokens that its public key rejects.
		return "", fmt.Errorf("the PEM block %.40q is not an unencrypted RSA or ECDSA key: "+
			"if it is encrypted, convert it with openssl pkcs8 -topk8 -nocrypt", block.Type)
	}

	if err := CheckSecret(key); err != nil {
		return "", err
	}

	return jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString(key)
}

// IsSignedWith reports whether token was signed with key, which is a key for [Sign]. It checks no claim.
func IsSignedWith(token string, key []byte) bool {
	if private := privateKey(key); private != nil {
		return signedWith(token, private.Public())
	}

	return signedWith(token, key)
}

// privateKey parses a supported private key. It returns nil for anything else, which may be a
// secret.
func privateKey(data []byte) crypto.Signer {
	// openssl ecparam writes the name of the curve before the key.
	if block, rest := pem.Decode(data); block != nil && block.Type == "EC PARAMETERS" {
		data = rest
	}

	der := toDER(data)
	key, _ := x509.ParsePKCS8PrivateKey(der)
	if k, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		key = k
	} else if k, err := x509.ParseECPrivateKey(der); err == nil {
		key = k
	}

	switch k := key.(type) {
	case *rsa.PrivateKey:
		return k
	case *ecdsa.PrivateKey:
		if curveMethod(&k.PublicKey) != nil {
			return k
		}
	}

	return nil
}

// ConfigForKey returns a Config that verifies tokens with key, which is a public key or a secret.
func ConfigForKey(key []byte, clock func() time.Time) Config {
	read := func() ([]byte, error) { return key, nil }
	if CheckPublicKey(key) == nil {
		return Config{Clock: clock, PublicKey: read}
	}

	return Config{Clock: clock, Secret: read}
}
