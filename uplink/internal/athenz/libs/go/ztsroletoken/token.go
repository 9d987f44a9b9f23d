// Package ztsroletoken stands in for the role tokens of the Athenz libraries.
// Wayside offers no Athenz authentication, so every call returns zmssvctoken.ErrUnsupported.
package ztsroletoken

import (
	"time"

	"github.com/AthenZ/athenz/libs/go/zmssvctoken"
)

// RoleTokenOptions has the fields that the official client sets. They are ignored.
type RoleTokenOptions struct {
	BaseZTSURL       string
	ProxyURL         string
	MinExpire        time.Duration
	MaxExpire        time.Duration
	PrefetchInterval time.Duration
	AuthHeader       string
	CACert           []byte
}

// RoleToken is a token that is renewed in the background.
type RoleToken interface {
	// StartPrefetcher starts renewing the token.
	StartPrefetcher() error
	// StopPrefetcher stops renewing the token.
	StopPrefetcher() error
	// RoleTokenValue returns the current token.
	RoleTokenValue() (string, error)
}

type unsupported struct{}

func (unsupported) StartPrefetcher() error          { return zmssvctoken.ErrUnsupported }
func (unsupported) StopPrefetcher() error           { return nil }
func (unsupported) RoleTokenValue() (string, error) { return "", zmssvctoken.ErrUnsupported }

// NewRoleToken returns a RoleToken whose methods return zmssvctoken.ErrUnsupported.
func NewRoleToken(tok zmssvctoken.Token, domain string, opts RoleTokenOptions) RoleToken {
	return unsupported{}
}

// NewRoleTokenFromCert returns a RoleToken whose methods return zmssvctoken.ErrUnsupported.
func NewRoleTokenFromCert(certFile, keyFile, domain string, opts RoleTokenOptions) RoleToken {
	return unsupported{}
}
