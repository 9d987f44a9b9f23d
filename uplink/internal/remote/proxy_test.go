package remote

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// startProxy starts a server that reads one CONNECT request on each connection and calls answer.
func startProxy(t *testing.T, answer func(conn net.Conn, target string)) *Proxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			defer conn.Close()

			if r, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
				answer(conn, r.RequestURI)
			}
		}
	})
	t.Cleanup(func() {
		l.Close()
		running.Wait()
	})

	return &Proxy{URL: "http://" + l.Addr().String(), Credentials: func() (string, error) { return "pump:s3cret", nil }}
}

func TestProxyFailuresAreExplained(t *testing.T) {
	for _, tc := range []struct {
		name, response, want string
		refused              bool
	}{
		{
			"407", "HTTP/1.1 407 s3cret\r\n\r\ns3cret",
			"does not accept the credentials (407 Proxy Authentication Required)", true,
		},
		{"403", "HTTP/1.1 403 s3cret\r\n\r\n", "to port 6651, as many proxies allow only port 443", true},
		{"429", "HTTP/1.1 429 s3cret\r\n\r\n", "cannot connect to cloud.invalid:6651", false},
		{"502", "HTTP/1.0 502 s3cret\r\n\r\n", "cannot connect to cloud.invalid:6651 (502 Bad Gateway)", false},
		{"not HTTP", "s3cret\r\n\r\n", "no valid HTTP response", false},
		{
			"endless header", "HTTP/1.1 200 OK\r\nX: " + strings.Repeat("x", maxProxyResponseSize),
			"no valid HTTP response", false,
		},
		{"silence", "", "did not connect to cloud.invalid:6651 in time", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			proxy := startProxy(t, func(conn net.Conn, _ string) {
				if io.WriteString(conn, tc.response); tc.response == "" {
					cancel()
				}
			})
			_, err := proxy.DialContext(ctx, "tcp", "cloud.invalid:6651")
			e, ok := errors.AsType[*ProxyError](err)
			if !ok || !strings.Contains(e.Error(), tc.want) || strings.Contains(e.Error(), "s3cret") ||
				e.refused() != tc.refused {
				t.Errorf("error = %v, want %q without the password, refused: %v", err, tc.want, tc.refused)
			}
		})
	}
}

// relayFixture is a relay to cloud.invalid:6650, whose tunnels end in the test.
type relayFixture struct {
	*relay
	t       *testing.T
	tunnels chan tunnel
}

type tunnel struct {
	target string
	peer   *wiretest.Peer
}

func startRelayFixture(t *testing.T) *relayFixture {
	fx := &relayFixture{t: t, tunnels: make(chan tunnel, 8)}
	proxy := startProxy(t, func(conn net.Conn, target string) {
		fx.tunnels <- tunnel{target, wiretest.NewPeer(conn, time.Minute)}
		io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
	})
	pool := NewPool(Config{
		URL: "pulsar://cloud.invalid", Auth: Auth{Proxy: proxy}, Logger: slog.New(slog.DiscardHandler), Clock: time.Now,
		OperationTimeout: time.Minute, KeepAlive: time.Minute,
	}, new(sync.WaitGroup))
	var err error
	if fx.relay, err = pool.startRelay(pool.hosts[0]); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(fx.close)

	return fx
}

// dial connects to the relay and sends a CONNECT.
func (fx *relayFixture) dial(secret, broker string) *wiretest.Peer {
	conn, err := net.Dial("tcp", fx.listener.Addr().String())
	if err != nil {
		fx.t.Fatal(err)
	}

	fx.t.Cleanup(func() { conn.Close() })
	client := wiretest.NewPeer(conn, time.Minute)
	err = client.Send(&pulsarpb.CommandConnect{ClientVersion: proto.String("test" + secret), ProxyToBrokerUrl: &broker})
	if err != nil {
		fx.t.Fatal(err)
	}

	return client
}

// open returns both ends of a relayed connection, its target, and the CONNECT that has arrived.
func (fx *relayFixture) open(broker string) (client *wiretest.Peer, cloud tunnel, connect *pulsarpb.CommandConnect) {
	client = fx.dial(fx.secret, broker)
	cloud = <-fx.tunnels
	return client, cloud, fx.pass(nil, cloud.peer, nil).GetConnect()
}

// pass sends cmd unless it is nil, and returns the next command at the other end.
func (fx *relayFixture) pass(from, to *wiretest.Peer, cmd proto.Message) *wiretest.Received {
	fx.t.Helper()
	if cmd != nil {
		if err := from.Send(cmd); err != nil {
			fx.t.Fatal(err)
		}
	}

	got, err := to.Next()
	if err != nil {
		fx.t.Fatal(err)
	}

	return got
}

func TestRelayRejectsOtherLocalClients(t *testing.T) {
	fx := startRelayFixture(t)
	for _, secret := range []string{"", strings.Repeat("A", len(fx.secret))} {
		if got, err := fx.dial(secret, "").Next(); !errors.Is(err, io.EOF) || len(fx.tunnels) > 0 {
			t.Errorf("secret %q: received %v, %v with %d tunnels, want EOF and none", secret, got, err, len(fx.tunnels))
		}
	}
}

func TestIdleLocalClientsDoNotBlockRelay(t *testing.T) {
	fx := startRelayFixture(t)
	var idle []net.Conn
	for range maxUnauthenticated {
		conn, err := net.Dial("tcp", fx.listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		idle = append(idle, conn)
	}

	fx.open("")
	if err := wiretest.NewPeer(idle[0], 30*time.Second).ExpectClose(); err != nil {
		t.Errorf("the oldest idle connection: %v", err)
	}
}

func TestRelayKeepsSecretFromCloud(t *testing.T) {
	fx := startRelayFixture(t)
	client, cloud, connect := fx.open("")
	response := fx.pass(client, cloud.peer,
		&pulsarpb.CommandAuthResponse{ClientVersion: proto.String("test" + fx.secret)}).GetAuthResponse()
	if connect.GetClientVersion() != "test" || response.GetClientVersion() != "test" {
		t.Errorf("the cloud received %v and %v", connect, response)
	}
}

func TestRelayFollowsLookups(t *testing.T) {
	fx := startRelayFixture(t)
	client, service, _ := fx.open("")
	for _, tc := range []struct {
		advertised      string
		proxied         bool
		target, proxyTo string
	}{
		{"pulsar://b1.invalid:7000", false, "b1.invalid:7000", ""},
		{"pulsar://[2001:db8::1]", false, "[2001:db8::1]:6650", ""},
		{"pulsar://b2.invalid:7000", true, "cloud.invalid:6650", "b2.invalid:7000"},
	} {
		got := fx.pass(service.peer, client, &pulsarpb.CommandLookupTopicResponse{
			RequestId:              proto.Uint64(1),
			Response:               pulsarpb.CommandLookupTopicResponse_Redirect.Enum(),
			BrokerServiceUrl:       &tc.advertised,
			ProxyThroughServiceUrl: &tc.proxied,
		}).GetLookupTopicResponse()
		_, broker, connect := fx.open(strings.TrimPrefix(got.GetBrokerServiceUrl(), "pulsar://"))
		if !got.GetProxyThroughServiceUrl() || broker.target != tc.target ||
			connect.GetProxyToBrokerUrl() != tc.proxyTo {
			t.Errorf("%+v: the client received %v, and %s received %v", tc, got, broker.target, connect)
		}
	}
}

func TestRelayGivesClientNoAddressToDial(t *testing.T) {
	fx := startRelayFixture(t)
	client, cloud, _ := fx.open("")
	id := proto.Uint64(1)
	other := proto.String("pulsar://other.invalid:6650")
	for _, cmd := range []proto.Message{
		&pulsarpb.CommandCloseProducer{
			ProducerId:                  id,
			RequestId:                   id,
			AssignedBrokerServiceUrl:    other,
			AssignedBrokerServiceUrlTls: other,
		},
		&pulsarpb.CommandCloseConsumer{
			ConsumerId:                  id,
			RequestId:                   id,
			AssignedBrokerServiceUrl:    other,
			AssignedBrokerServiceUrlTls: other,
		},
	} {
		if got := fx.pass(cloud.peer, client, cmd); strings.Contains(got.String(), "other.invalid") {
			t.Errorf("the client received %v", got)
		}
	}

	if err := cloud.peer.Send(&pulsarpb.CommandTopicMigrated{
		ResourceId:       id,
		ResourceType:     pulsarpb.CommandTopicMigrated_Producer.Enum(),
		BrokerServiceUrl: other,
	}); err != nil {
		t.Fatal(err)
	}

	got, err := client.Next()
	if hint, _ := fx.pool.HintSince(time.Time{}); err == nil || !strings.Contains(hint, "migrated to another cluster") {
		t.Errorf("received %v, %v with the hint %q, want a closed connection and the reason", got, err, hint)
	}
}
