package edge

import (
	"context"
	"crypto/tls"
	"time"
)

// Authenticator tells who a client is. It may wait. Its error is for the log; a client is
// told no more than that it failed.
type Authenticator interface {
	Authenticate(ctx context.Context, c Credentials) (Identity, error)
	// Valid reports whether a client need not show anything again: its time is not over, and
	// the keys, passwords or authorities that it was judged by are the same. It never waits.
	Valid(l Identity) bool
}

// Credentials are what a client shows of itself.
type Credentials struct {
	Method string // "token", "basic", "tls"; "none" or "" for nothing
	Data   []byte
	TLS    *tls.ConnectionState // nil on a plain connection
}

// Identity is who a client is.
type Identity struct {
	Role        string    // never empty
	Method      string    // as in its Credentials
	Expires     time.Time // by the wall clock, zero for ever
	Fingerprint [32]byte  // stands for what it was judged by
}

// SystemPrincipal is the role of the broker's own clients, such as the uplink. It is a superuser.
// An Authenticator must never return it.
const SystemPrincipal = "wayside:system"
