package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// NewSecret returns a random HMAC key of the same size as "pulsar tokens create-secret-key" does.
func NewSecret() []byte {
	key := make([]byte, minSecret)
	rand.Read(key)
	return key
}

// Sign returns a token for role. key is an HMAC secret, or a PKCS #8 private key as DER or PEM. A
// zero expires creates a token that never expires.
func Sign(key []byte, role string, expires time.Time) (string, error) {
	if role == "" || len(role) > maxRole {
		return "", fmt.Errorf("role must have 1 to %d bytes", maxRole)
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
	if err := CheckSecret(key); err != nil {
		return "", err
	}
	return jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString(key)
}

// privateKey parses a supported private key. It returns nil for anything else, which may be a
// secret.
func privateKey(data []byte) crypto.Signer {
	key, _ := x509.ParsePKCS8PrivateKey(toDER(data))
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
