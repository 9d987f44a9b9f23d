package pulsar

import (
	"context"
	"encoding/hex"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

func connectCmd(version *int32) *pulsarpb.CommandConnect {
	return &pulsarpb.CommandConnect{ClientVersion: proto.String("Hand-made-1.0"), ProtocolVersion: version}
}

func TestConnectNegotiatesProtocolVersion(t *testing.T) {
	f := serve(t)
	for _, test := range []struct {
		version *int32
		want    string
	}{
		{nil, "0"},
		{proto.Int32(0), "0"},
		{proto.Int32(5), "5"},
		{proto.Int32(19), "19"},
		{proto.Int32(21), "21"},
		{proto.Int32(99), "21"},
		{proto.Int32(-3), "0"},
	} {
		c := f.dial()
		c.send(connectCmd(test.version))
		c.expect(`CONNECTED {server_version:"Wayside" protocol_version:` + test.want +
			` max_message_size:1048576 feature_flags {supports_topic_watchers:true supports_get_partitioned_metadata_without_auto_creation:true}}`)
	}
}

func TestConnectIgnoresProxyURLAndUnknownAuthMethod(t *testing.T) {
	f := serve(t)
	c := f.dial()
	c.send(&pulsarpb.CommandConnect{
		ClientVersion:    proto.String("Hand-made-1.0"),
		ProtocolVersion:  proto.Int32(21),
		ProxyToBrokerUrl: proto.String("elsewhere:6650"),
		AuthMethodName:   proto.String("magic"),
		AuthData:         []byte("abc"),
	})
	c.expect("CONNECTED *")
	c.send(&pulsarpb.CommandLookupTopic{
		Topic:                  proto.String(public + "x"),
		RequestId:              num(1),
		AdvertisedListenerName: proto.String("nope"),
	})
	c.expect(`LOOKUP_RESPONSE {brokerServiceUrl:"pulsar://` + f.addr +
		`" response:Connect request_id:1 authoritative:true proxy_through_service_url:true}`)
}

func TestProtocolErrorsCloseTheConnection(t *testing.T) {
	connected := true
	for name, test := range map[string]struct {
		after      bool // send the frame after CONNECT
		frame, why string
	}{
		"LOOKUP before CONNECT": {
			!connected, "0000000e 0000000a 0817 ba0105 0a0178 1001", "LOOKUP before CONNECT",
		},
		"SEND before CONNECT": {
			!connected, "00000010 00000008 0806 3204 0800 1000 00000000", "SEND before CONNECT",
		},
		"large frame before CONNECT":   {!connected, "00010000 00000005 0812920100", "too large"},
		"AUTH_RESPONSE before CONNECT": {!connected, "00000009 00000005 0825 aa0200", "AUTH_RESPONSE before CONNECT"},
		"CONNECT":                      {connected, "0000000d 00000009 0802 1205 0a0178 2015", "duplicate CONNECT"},
		"CONNECTED": {
			connected, "0000000b 00000007 0803 1a03 0a0178", "CONNECTED is sent only by brokers",
		},
		"SEND_RECEIPT": {
			connected, "0000000c 00000008 0807 3a04 0801 1001", "SEND_RECEIPT is sent only by brokers",
		},
		"MESSAGE": {
			connected, "00000010 0000000c 0809 4a08 0801 1204 0801 1001", "MESSAGE is sent only by brokers",
		},
		"SUCCESS": {
			connected, "0000000a 00000006 080d 6a02 0807", "SUCCESS is sent only by brokers",
		},
		"empty AUTH_RESPONSE":         {connected, "00000009 00000005 0825 aa0200", "without a response"},
		"type 90":                     {connected, "0000000b 00000007 085a d205020801", "90 is not a known command"},
		"type 71":                     {connected, "0000000b 00000007 0847 ba04020801", "71 is not a known command"},
		"type is not the first field": {connected, "00000009 00000005 920100 0812", "is not a known command"},
		"conflicting types": {
			connected, "00000013 0000000f 0812 920100 0817 ba0105 0a01781001", "PING has a second type LOOKUP",
		},
		"FLOW without permits field":    {connected, "0000000a 00000006 080b 5a02 0801", "messagePermits missing"},
		"FLOW with zero permits":        {connected, "0000000c 00000008 080b 5a04 0801 1000", "FLOW without permits"},
		"not protobuf":                  {connected, "00000008 00000004 ffffffff", "is not a known command"},
		"LOOKUP without its command":    {connected, "00000006 00000002 0817", "missing command"},
		"LOOKUP without its topic":      {connected, "0000000b 00000007 0817 ba0102 1001", "malformed"},
		"commandSize over the frame":    {connected, "00000009 00000032 0812920100", "malformed"},
		"commandSize 0":                 {connected, "00000004 00000000", "malformed"},
		"totalSize 0":                   {connected, "00000000", "malformed"},
		"totalSize 2":                   {connected, "00000002 0101", "malformed"},
		"totalSize ffffffff":            {connected, "ffffffff", "too large"},
		"frame one byte over the limit": {connected, "001027fd", "too large; send less or raise limits.message_size"},
		"command over the limit":        {connected, "00100005 00100001 0817ba", "too large"},
		"HTTP":                          {connected, hex.EncodeToString([]byte("GET / HTTP/1.1\r\n\r\n")), "too large"},
		"HTTP as first frame":           {!connected, hex.EncodeToString([]byte("GET / HTTP/1.1\r\n\r\n")), "HTTP"},
		"TLS as first frame":            {!connected, "160301020001000155", "TLS"},
		"SEND to an unknown producer": {
			connected, "00000011 00000008 0806 3204 0807 1000 0000000000", "SEND for an unknown producer",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := serve(t)
			other := f.connect().withProducer("bystander")
			c := f.dial()
			if test.after {
				if _, err := c.Connect(); err != nil {
					t.Fatal(err)
				}
			}

			raw, err := hex.DecodeString(strings.ReplaceAll(test.frame, " ", ""))
			if err != nil {
				t.Fatal(err)
			}

			if err := c.SendFrame(raw); err != nil {
				t.Fatal(err)
			}

			c.expectClosed()
			other.publish(1, 0, "undisturbed")
			other.expect("SEND_RECEIPT *")
			f.stop()
			lines := f.log.matching("WARN")
			if len(lines) != 1 || !strings.Contains(lines[0], test.why) ||
				!strings.Contains(lines[0], "peer="+c.Conn().LocalAddr().String()) {
				t.Errorf("want one log line with %q and the peer, got %q", test.why, lines)
			}
		})
	}
}

func TestSecondConnectCloses(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(connectCmd(proto.Int32(21)))
	c.expectClosed()
}

func TestWrongProtocolIsLogged(t *testing.T) {
	f := serve(t)
	c := f.dial()
	if err := c.SendFrame([]byte("GET /admin HTTP/1.1\r\n\r\n")); err != nil {
		t.Fatal(err)
	}

	c.expectClosed()
	f.stop()
	if lines := f.log.matching("HTTP"); len(lines) != 1 {
		t.Errorf("want one line about HTTP, got %q", lines)
	}
}

func TestPingIsAnsweredAtAnyTime(t *testing.T) {
	f := serve(t)
	c := f.dial()
	c.send(&pulsarpb.CommandPing{})
	c.expect("PONG {}")
	if _, err := c.Connect(); err != nil {
		t.Fatal(err)
	}

	// Bytes after a command without payload are ignored.
	if err := c.SendFrame([]byte("\x00\x00\x00\x0d\x00\x00\x00\x05\x08\x12\x92\x01\x00more")); err != nil {
		t.Fatal(err)
	}

	c.expect("PONG {}")
	c.send(&pulsarpb.CommandPong{})
	c.sync()
}

func TestUnsolicitedAuthResponseIsRefused(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.send(&pulsarpb.CommandAuthResponse{Response: &pulsarpb.AuthData{AuthMethodName: proto.String("none")}})
	c.expect(`ERROR {request_id:18446744073709551615 error:AuthenticationError message:"Failed to authenticate"}`)
	c.expectClosed()
}

func TestHandshakeTimeout(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.HandshakeTimeout = 30 * time.Millisecond })
	silent := f.dial()
	silent.expectClosed()
	trickling := f.dial() // announces 64 KiB and never sends them
	if err := trickling.SendFrame([]byte("\x00\x00\xff\xf0\x00\x00\xff\x00\x08\x02")); err != nil {
		t.Fatal(err)
	}

	trickling.expectClosed()
	used, _ := f.broker.Memory().Usage(memory.PoolPublish)
	if used != 0 {
		t.Errorf("%d bytes of publish memory were leased before CONNECT", used)
	}

	f.stop()
	if lines := f.log.matching("handshake timed out"); len(lines) != 1 {
		t.Errorf("want one log line for both clients, got %q", lines)
	}
}

func TestFrameTimeout(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.FrameTimeout = 20 * time.Millisecond })
	c := f.connect().withProducer("late")
	frame, err := wire.AppendPayloadCommand(nil,
		wire.Wrap(&pulsarpb.CommandSend{ProducerId: num(1), SequenceId: num(0)}), entryOf(t, 0, 0, []byte("x")))
	if err != nil {
		t.Fatal(err)
	}

	if err := c.SendFrame(frame[:len(frame)-1]); err != nil {
		t.Fatal(err)
	}

	c.expectClosed()
	f.stop()
	if used, _ := f.broker.Memory().Usage(memory.PoolPublish); used != 0 {
		t.Errorf("an incomplete frame still holds %d bytes", used)
	}
}

func TestConnectionsAreLimited(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.Connections = 1 })
	first := f.connect()
	second := f.dial()
	second.send(connectCmd(proto.Int32(21)))
	second.expect(`ERROR {request_id:18446744073709551615 error:ServiceNotReady message:"too many connections*`)
	second.expectClosed()
	first.sync()
}

type staticToken struct{ token, role string }

func (s staticToken) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	if c.Method != "token" || string(c.Data) != s.token {
		return edge.Identity{}, errors.New("wrong token")
	}

	return edge.Identity{Role: s.role}, nil
}

func (staticToken) Validator() edge.Validator {
	return func(edge.Identity) bool { return true }
}

func TestConnectUsesAuthenticator(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.Authenticator = staticToken{"secret", "sensor"} })
	c := f.dial()
	c.send(connectCmd(proto.Int32(21)))
	c.expect(`ERROR {request_id:18446744073709551615 error:AuthenticationError message:"Failed to authenticate"}`)
	c.expectClosed()
	c = f.dial()
	m := connectCmd(proto.Int32(21))
	m.AuthMethodName = proto.String("token")
	m.AuthData = []byte("secret")
	c.send(m)
	c.expect("CONNECTED *")
	c.withProducer("authenticated")
	if lines := f.log.matching("authentication failed"); len(lines) != 1 {
		t.Errorf("want one line about the refusal, got %q", lines)
	}
}

func TestWarningsAreRateLimited(t *testing.T) {
	f := serve(t)
	for range 5 {
		c := f.connect()
		c.send(flowCmd(1, 0))
		c.expectClosed()
	}

	f.stop()
	if lines := f.log.matching("FLOW without permits"); len(lines) != 1 {
		t.Errorf("want one line for five clients of one host, got %q", lines)
	}
}

// expiringAuth accepts tokens of the form "role" or "role expiry-ms", and has a settable clock.
type expiringAuth struct{ now atomic.Int64 }

func (a *expiringAuth) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	role, until, _ := strings.Cut(string(c.Data), " ")
	ms, _ := strconv.ParseInt(until, 10, 64)
	switch {
	case c.Method != "token" || role == "bad":
		return edge.Identity{}, errors.New("invalid token")
	case ms == 0:
		return edge.Identity{Role: role, Method: c.Method}, nil
	case ms <= a.now.Load():
		return edge.Identity{}, errors.New("expired")
	}

	return edge.Identity{Role: role, Method: c.Method, Expires: time.UnixMilli(ms)}, nil
}

func (a *expiringAuth) Validator() edge.Validator {
	return func(id edge.Identity) bool { return id.Expires.IsZero() || a.now.Load() < id.Expires.UnixMilli() }
}

const authFailed = `ERROR {request_id:18446744073709551615 error:AuthenticationError message:"Failed to authenticate"}`

func tokenConnectCmd(token string, refreshes bool) *pulsarpb.CommandConnect {
	m := connectCmd(proto.Int32(21))
	m.AuthMethodName = proto.String("token")
	m.AuthData = []byte(token)
	m.FeatureFlags = &pulsarpb.FeatureFlags{SupportsAuthRefresh: &refreshes}

	return m
}

// As in Pulsar 4.0.7, a client whose token expires is challenged, and can continue until it
// responds.
func TestExpiredTokensAreChallenged(t *testing.T) {
	for name, test := range map[string]struct {
		answer, method string // no response if empty
		noRefresh      bool   // without supports_auth_refresh
		want           string // expected frame, if any
		stays          bool
	}{
		"valid token":           {answer: "rw 3000", method: "token", stays: true},
		"different role":        {answer: "admin 3000", method: "token"},
		"expired token":         {answer: "rw 1500", method: "token", want: authFailed},
		"invalid token":         {answer: "bad", method: "token", want: authFailed},
		"different method":      {answer: "rw", method: "basic", want: authFailed},
		"no response":           {},
		"refresh not supported": {noRefresh: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := &expiringAuth{}
			d.now.Store(1)
			recheck := func(o *Options, _ *broker.Options) {
				o.Authenticator = d
				o.RecheckInterval = 200 * time.Millisecond
			}
			inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
				c := dial()
				c.send(tokenConnectCmd("rw 1000", !test.noRefresh))
				c.expect("CONNECTED *")
				c.withProducer("t")
				d.now.Store(2000)
				if test.noRefresh {
					c.expectClosed()
					return
				}

				c.expect(
					`AUTH_CHALLENGE {server_version:"Wayside" challenge {auth_method_name:"token" auth_data:<17 bytes>} protocol_version:21}`)
				c.publish(1, 0, "with an expired token")
				c.expect("SEND_RECEIPT *")
				if test.answer != "" {
					c.send(&pulsarpb.CommandAuthResponse{
						Response: &pulsarpb.AuthData{AuthMethodName: &test.method, AuthData: []byte(test.answer)},
					})
				}

				if test.want != "" {
					c.expect(test.want)
				}

				if !test.stays {
					c.expectClosed()
					return
				}

				c.publish(1, 1, "after")
				c.expect("SEND_RECEIPT *")
				d.now.Store(4000) // the new token expires too
				c.expect("AUTH_CHALLENGE *")
			}, recheck)
		})
	}
}

func TestOriginalPrincipalIsRefused(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.Authenticator = &expiringAuth{} })
	c := f.dial()
	m := tokenConnectCmd("rw", true)
	m.OriginalPrincipal = proto.String("admin")
	c.send(m)
	c.expect(`ERROR {request_id:18446744073709551615 error:AuthorizationError message:"Invalid roles."}`)
	c.expectClosed()
}

func TestProxiedConnectIsAccepted(t *testing.T) {
	c := serve(t).dial()
	m := connectCmd(proto.Int32(20))
	m.ProxyToBrokerUrl = proto.String("192.0.2.1:6650")
	c.send(m)
	c.expect("CONNECTED *")
	c.withProducer("proxied")
}

// Clients would treat a PING before CONNECTED as a failed handshake.
func TestNoPingBeforeConnected(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture, dial func() *client) {
		f.server.opts.KeepAlive = time.Second
		c := dial()
		time.Sleep(5 * time.Second)
		c.send(connectCmd(proto.Int32(20)))
		got, err := c.Next()
		if err != nil || got.GetType() != pulsarpb.BaseCommand_CONNECTED {
			t.Fatalf("first frame = %v, %v; want CONNECTED", got, err)
		}

		got, err = c.Next()
		if err != nil || got.GetType() != pulsarpb.BaseCommand_PING {
			t.Fatalf("second frame = %v, %v; want PING", got, err)
		}
	})
}

func TestConnectedFields(t *testing.T) {
	f := serve(t)
	for _, version := range []int32{1, 20, 21} {
		c := f.dial()
		m := c.roundTrip(connectCmd(&version)).GetConnected()
		if m.GetServerVersion() == "" || m.GetProtocolVersion() != version || m.GetMaxMessageSize() <= 0 {
			t.Errorf("%v", m)
		}
	}
}

func TestPongDoesNotWaitForStore(t *testing.T) {
	f := serve(t)
	c := f.connect().withProducer("busy")
	f.store.Hold()
	c.publish(1, 0, "waits for its commit")
	c.send(subscribeCmd("busy", "s", shared, 1, 2)) // also waits for a commit
	c.sync()
	f.store.Release()
	c.expectAnyOrder("SEND_RECEIPT *", "SUCCESS {request_id:2}")
}

func TestConnectionsUseTCPNoDelay(t *testing.T) {
	f := serve(t)
	c := f.connect()
	c.sync()
	conn, ok := f.onlySession().conn.Socket().(*net.TCPConn)
	if !ok {
		t.Fatalf("%T", f.onlySession().conn)
	}

	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	set := 0
	e := raw.Control(func(fd uintptr) {
		set, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_NODELAY)
	})
	if e != nil || err != nil {
		t.Fatal(e, err)
	}

	if set == 0 {
		t.Error("TCP_NODELAY is not set")
	}
}

func TestRepeatedAuthFailuresAreLoggedOnce(t *testing.T) {
	f := serve(t, func(o *Options, _ *broker.Options) { o.Authenticator = staticToken{"secret", "sensor"} })
	for range 20 {
		c := f.dial()
		c.send(connectCmd(proto.Int32(20)))
		c.expect("ERROR *")
		c.expectClosed()
	}

	f.stop()
	if lines := f.log.matching("authentication failed"); len(lines) != 1 {
		t.Errorf("%d lines", len(lines))
	}
}
