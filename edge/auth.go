package edge

import (
	"context"
	"crypto/tls"
	"time"
)

// Authenticator establishes the identity of clients. Authenticate may block. Its error is for the
// log only and must not be sent to the client.
type Authenticator interface {
	Authenticate(ctx context.Context, c Credentials) (Identity, error)
	// Valid reports whether an identity needs no reauthentication: it has not expired, and the
	// keys, passwords or CAs that verified it are unchanged. It does not block.
	Valid(l Identity) bool
}

// Credentials are what a client presents for authentication.
type Credentials struct {
	Method string // "token", "basic" or "tls"; "none" or "" for an anonymous client
	Data   []byte
	TLS    *tls.ConnectionState // nil on a plain connection
}

// Identity is the result of a successful authentication.
type Identity struct {
	Role        string    // never empty
	Method      string    // as in its Credentials
	Expires     time.Time // wall-clock time; zero means never
	Fingerprint [32]byte  // identifies the keys, passwords or CAs that verified it
}

// SystemPrincipal is the role of the broker's own clients, such as the uplink. It is a superuser.
// An Authenticator must never return it.
const SystemPrincipal = "wayside:system"
