// Package zmssvctoken stands in for the service tokens of the Athenz libraries.
// Wayside offers no Athenz authentication, so every call returns ErrUnsupported.
package zmssvctoken

import "errors"

// ErrUnsupported reports that this build has no Athenz support.
var ErrUnsupported = errors.New("athenz authentication is not supported in this build")

// Token is a service token.
type Token interface {
	// Value returns the signed text of the token, or ErrUnsupported.
	Value() (string, error)
}

// TokenBuilder creates service tokens.
type TokenBuilder interface {
	// Token returns the token.
	Token() Token
}

// NewTokenBuilder returns ErrUnsupported.
func NewTokenBuilder(domain, name string, privateKeyPEM []byte, keyVersion string) (TokenBuilder, error) {
	return nil, ErrUnsupported
}
