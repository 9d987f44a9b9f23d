package pulsar

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/wire/pulsarpb"
)

// expiringAuth accepts tokens of the form "role" or "role expiry-ms", and has a settable clock.
type dated struct{ now atomic.Int64 }

func (d *dated) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	role, until, _ := strings.Cut(string(c.Data), " ")
	ms, _ := strconv.ParseInt(until, 10, 64)
	switch {
	case c.Method != "token" || role == "bad":
		return edge.Identity{}, errors.New("invalid token")
	case ms == 0:
		return edge.Identity{Role: role, Method: c.Method}, nil
	case ms <= d.now.Load():
		return edge.Identity{}, errors.New("expired")
	}
	return edge.Identity{Role: role, Method: c.Method, Expires: time.UnixMilli(ms)}, nil
}

func (d *dated) Valid(l edge.Identity) bool {
	return l.Expires.IsZero() || d.now.Load() < l.Expires.UnixMilli()
}

const failedLogin = `ERROR {request_id:18446744073709551615 error:AuthenticationError message:"Failed to authenticate"}`

func loginCmd(token string, refreshes bool) *pulsarpb.CommandConnect {
	m := connectCmd(proto.Int32(21))
	m.AuthMethodName, m.AuthData = proto.String("token"), []byte(token)
	m.FeatureFlags = &pulsarpb.FeatureFlags{SupportsAuthRefresh: &refreshes}
	return m
}

// As in Pulsar 4.0.7, a client whose token expires is challenged, and can continue until it
// responds.
func TestTrap84ExpiredTokensAreRefreshed(t *testing.T) {
	for name, test := range map[string]struct {
		answer, method string // no response if empty
		mute           bool   // without supports_auth_refresh
		told           string // expected frame, if any
		stays          bool
	}{
		"valid token":           {answer: "rw 3000", method: "token", stays: true},
		"changes the role":      {answer: "admin 3000", method: "token"},
		"expired token":         {answer: "rw 1500", method: "token", told: failedLogin},
		"invalid token":         {answer: "bad", method: "token", told: failedLogin},
		"different method":      {answer: "rw", method: "basic", told: failedLogin},
		"no response":           {},
		"refresh not supported": {mute: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := &dated{}
			d.now.Store(1)
			r := serve(t, func(o *Options, _ *broker.Options) {
				o.Authenticator, o.KeepAlive = d, 400*time.Millisecond
			})
			c := r.dial()
			c.say(loginCmd("rw 1000", !test.mute))
			c.hear("CONNECTED *")
			c.producing("t")
			d.now.Store(2000)
			if test.mute {
				c.closed()
				return
			}
			c.hear(`AUTH_CHALLENGE {server_version:"Wayside" challenge {auth_method_name:"token" auth_data:<17 bytes>} protocol_version:21}`)
			c.publish(1, 0, "with an expired token")
			c.hear("SEND_RECEIPT *")
			if test.answer != "" {
				c.say(&pulsarpb.CommandAuthResponse{Response: &pulsarpb.AuthData{AuthMethodName: &test.method, AuthData: []byte(test.answer)}})
			}
			if test.told != "" {
				c.hear(test.told)
			}
			if !test.stays {
				c.closed()
				return
			}
			c.publish(1, 1, "after")
			c.hear("SEND_RECEIPT *")
			d.now.Store(4000) // the new token expires too
			c.hear("AUTH_CHALLENGE *")
		})
	}
}

func TestOriginalPrincipalIsRefused(t *testing.T) {
	r := serve(t, func(o *Options, _ *broker.Options) { o.Authenticator = &dated{} })
	c := r.dial()
	m := loginCmd("rw", true)
	m.OriginalPrincipal = proto.String("admin")
	c.say(m)
	c.hear(`ERROR {request_id:18446744073709551615 error:AuthorizationError message:"Invalid roles."}`)
	c.closed()
}
