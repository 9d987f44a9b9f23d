package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	_ "crypto/sha256" // for crypto.Hash
	_ "crypto/sha512" // as above
	"encoding/base64"
	"encoding/json"
	"errors"
	"math/big"
	"strings"
)

// Signed tokens, RFC 7515 and 7518, compact. The official client's library for them would
// make the smallest binary 49 KB larger; tests hold this against it.

var (
	errNoToken  = errors.New("it shows something that is no token")
	errOtherKey = errors.New("its token is signed with another key")
)

// hashes of the algorithms, by the figures at the end of their names.
var hashes = map[string]crypto.Hash{"256": crypto.SHA256, "384": crypto.SHA384, "512": crypto.SHA512}

// jws is a token that was taken apart.
type jws struct {
	family    string // HS, RS or ES
	hash      crypto.Hash
	signed    string
	claims    []byte
	signature []byte
	keyID     string // "" if it names none
}

func parseJWS(text string) (t jws, err error) {
	parts := strings.Split(text, ".")
	if len(parts) != 3 {
		return t, errNoToken
	}
	var raw [3][]byte
	for i, p := range parts {
		if raw[i], err = base64.RawURLEncoding.DecodeString(p); err != nil {
			return t, errNoToken
		}
	}
	var head struct {
		Alg  string   `json:"alg"`
		Kid  string   `json:"kid"`
		Crit []string `json:"crit"`
	}
	if json.Unmarshal(raw[0], &head) != nil {
		return t, errNoToken
	}
	if len(head.Alg) != 5 || head.Crit != nil || hashes[head.Alg[2:]] == 0 {
		return t, errOtherKey
	}
	return jws{head.Alg[:2], hashes[head.Alg[2:]], parts[0] + "." + parts[1], raw[1], raw[2], head.Kid}, nil
}

// holds checks the signature. The kind of key and the family have to be the same: whoever
// knows a public key must not be able to sign with it as a secret.
func (t *jws) holds(key any) bool {
	switch key := key.(type) {
	case []byte:
		return t.family == "HS" && hmac.Equal(t.mac(key), t.signature)
	case *rsa.PublicKey:
		return t.family == "RS" && rsa.VerifyPKCS1v15(key, t.hash, t.sum(), t.signature) == nil
	case *ecdsa.PublicKey:
		n := (key.Params().BitSize + 7) / 8
		if t.family != "ES" || hashOf(key) != t.hash || len(t.signature) != 2*n {
			return false
		}
		return ecdsa.Verify(key, t.sum(), new(big.Int).SetBytes(t.signature[:n]), new(big.Int).SetBytes(t.signature[n:]))
	}
	return false
}

func (t *jws) mac(secret []byte) []byte {
	h := hmac.New(t.hash.New, secret)
	h.Write([]byte(t.signed)) //nolint:errcheck // a hash takes everything
	return h.Sum(nil)
}

func (t *jws) sum() []byte {
	h := t.hash.New()
	h.Write([]byte(t.signed)) //nolint:errcheck // as above
	return h.Sum(nil)
}

// hashOf is the one that goes with a curve, 0 for other curves.
func hashOf(key *ecdsa.PublicKey) crypto.Hash {
	return map[int]crypto.Hash{256: crypto.SHA256, 384: crypto.SHA384, 521: crypto.SHA512}[key.Params().BitSize]
}

// sign makes a token of claims. The key is a secret, or a private key.
func sign(claims []byte, key any) (string, error) {
	t := jws{family: "HS", hash: crypto.SHA256}
	switch key := key.(type) {
	case *rsa.PrivateKey:
		t.family = "RS"
	case *ecdsa.PrivateKey:
		t.family, t.hash = "ES", hashOf(&key.PublicKey)
	}
	names := map[crypto.Hash]string{crypto.SHA256: "256", crypto.SHA384: "384", crypto.SHA512: "512"}
	code := base64.RawURLEncoding.EncodeToString
	t.signed = code([]byte(`{"alg":"`+t.family+names[t.hash]+`"}`)) + "." + code(claims)
	var err error
	switch key := key.(type) {
	case []byte:
		t.signature = t.mac(key)
	case *rsa.PrivateKey:
		t.signature, err = rsa.SignPKCS1v15(rand.Reader, key, t.hash, t.sum())
	case *ecdsa.PrivateKey:
		r, s, bad := ecdsa.Sign(rand.Reader, key, t.sum())
		if err = bad; err == nil {
			n := (key.Params().BitSize + 7) / 8
			t.signature = append(r.FillBytes(make([]byte, n)), s.FillBytes(make([]byte, n))...)
		}
	}
	return t.signed + "." + code(t.signature), err
}
