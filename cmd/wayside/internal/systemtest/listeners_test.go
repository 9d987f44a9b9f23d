package systemtest

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	pulsarlog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// serveTLS starts a broker with all four listeners, and its certificate in dir.
func serveTLS(t *testing.T, dir string, args ...string) (b *testBroker, url, admin string) {
	t.Helper()
	cert, key := cmdtest.SelfSignedCert(t, "broker")
	cmdtest.WriteFile(t, filepath.Join(dir, "cert"), cert)
	cmdtest.WriteFile(t, filepath.Join(dir, "key"), key)
	b = serve(t, filepath.Join(dir, "data"),
		append([]string{"--set", "listen.pulsar_tls=127.0.0.1:0", "--set", "listen.admin_tls=127.0.0.1:0",
			"--set", "tls.cert_file=" + filepath.Join(dir, "cert"), "--set", "tls.key_file=" +
				filepath.Join(dir, "key")},
			args...)...)

	return b, "pulsar+ssl://" + b.waitLog("listening", "for", "pulsar_tls")["address"].(string), "https://" +
		b.waitLog("listening", "for", "admin_tls")["address"].(string)
}

func newTLSClient(t *testing.T, url, roots string, change func(*pulsar.ClientOptions)) pulsar.Client {
	t.Helper()
	o := pulsar.ClientOptions{
		URL: url, OperationTimeout: cmdtest.Timeout, TLSTrustCertsFilePath: roots, TLSValidateHostname: true,
		Logger: pulsarlog.DefaultNopLogger(), MetricsRegisterer: prometheus.NewRegistry(),
	}
	if change != nil {
		change(&o)
	}

	c, err := pulsar.NewClient(o)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(c.Close)

	return c
}

// Plain and TLS clients share topics with either lookup protocol. A renewed certificate applies to
// new connections and does not close existing ones.
func TestTLSAndPlainClientsShareTopics(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	roots := filepath.Join(dir, "cert")
	b, url, admin := serveTLS(t, dir)
	t.Cleanup(b.stop) // after the clients are closed
	s := newConsumer(t, b.client(), "meet", "s")
	p := newProducer(t, newTLSClient(t, url, roots, nil), producerOptions("meet"))
	publish(t, p, "by TLS")
	publish(t, newProducer(t, newTLSClient(t, admin, roots, nil), producerOptions("meet")), "found by https")

	old, err := os.ReadFile(roots)
	if err != nil {
		t.Fatal(err)
	}

	cmdtest.WriteFile(t, filepath.Join(dir, "old"), old)
	cert, key := cmdtest.SelfSignedCert(t, "renewed")
	cmdtest.WriteFile(t, roots, cert)
	cmdtest.WriteFile(t, filepath.Join(dir, "key"), key)
	publish(t, newProducer(t, newTLSClient(t, url, roots, nil), producerOptions("meet")), "renewed")
	publish(t, p, "still there")
	end, err := strconv.ParseFloat(b.metric("wayside_certificate_expiry_timestamp_seconds"), 64)
	if left := time.Until(time.Unix(int64(end), 0)); err != nil || left < 55*time.Minute || left > time.Hour {
		t.Errorf("the certificate expires in %v (%v), want about 1h", left, err)
	}

	if got := strings.Join(receive(t, s, 4), ","); got != "by TLS,found by https,renewed,still there" {
		t.Errorf("got %s", got)
	}
}

func TestLookupReturnsPlainAndTLSAddresses(t *testing.T) {
	t.Parallel()

	for _, advertised := range []string{"", "edge.example", "pulsar://edge.example:16650"} {
		dir := t.TempDir()
		b, url, admin := serveTLS(t, dir, "--set", "listen.advertised="+advertised)
		pem, err := os.ReadFile(filepath.Join(dir, "cert"))
		if err != nil {
			t.Fatal(err)
		}

		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM(pem)
		client := &http.Client{
			Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: pool}},
		}
		for _, from := range []string{admin, b.admin} {
			response, err := client.Get(from + "/lookup/v2/topic/persistent/public/default/x")
			if err != nil {
				t.Fatal(err)
			}

			var got struct{ BrokerURL, BrokerURLTLS, HTTPURL, HTTPURLTLS string }
			err = json.NewDecoder(response.Body).Decode(&got)
			response.Body.Close()
			plain := b.url
			secure := url
			if advertised != "" {
				plain = "pulsar://edge.example" + plain[strings.LastIndex(plain, ":"):]
				secure = "pulsar+ssl://edge.example" + url[strings.LastIndex(url, ":"):]
			}

			if strings.Contains(advertised, "://") {
				plain = advertised
			}

			if err != nil || got.BrokerURL != plain || got.BrokerURLTLS != secure ||
				(advertised == "" && (got.HTTPURL != b.admin || got.HTTPURLTLS != admin)) {
				t.Errorf("advertised %q, asked %s: %+v, %v", advertised, from, got, err)
			}
		}

		b.stop()
	}
}

func TestMissingCertificateFailsOnlyTheFirstStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	none := filepath.Join(dir, "none")
	args := []string{
		"--set", "listen.pulsar_tls=127.0.0.1:0", "--set", "tls.cert_file=" + none, "--set", "tls.key_file=" + none,
	}
	run(t, "", append([]string{
		"serve", "--data", filepath.Join(dir, "data"), "--listen", "127.0.0.1:0", "--admin", "",
		"--set", "log.level=error",
	}, args...)...).
		want(t, exit.Usage, "", "wayside: cannot use tls.cert_file: "+none+": no such file or directory\n")
	if err := os.Mkdir(filepath.Join(dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}

	b := serve(t, filepath.Join(dir, "data"), args...)
	t.Cleanup(b.stop)
	b.waitLog("failed to load a credential file; clients that need it are rejected", "key", "tls.cert_file")
	publish(t, newProducer(t, b.client(), producerOptions("a")), "served")
}

func TestReloadKeepsAuthenticatedConnections(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	device, key := cmdtest.SelfSignedCert(t, "root")
	cmdtest.WriteFile(t, filepath.Join(dir, "device"), device)
	cert, own := cmdtest.SelfSignedCert(t, "broker")
	cmdtest.WriteFile(t, filepath.Join(dir, "cert"), cert)
	cmdtest.WriteFile(t, filepath.Join(dir, "key"), own)
	pair, err := tls.X509KeyPair(device, key)
	if err != nil {
		t.Fatal(err)
	}

	b := serveWithAuth(t, "--set", "listen.pulsar_tls=127.0.0.1:0",
		"--set", "tls.client_ca_file="+filepath.Join(dir, "device"),
		"--set", "tls.cert_file="+filepath.Join(dir, "cert"), "--set", "tls.key_file="+filepath.Join(dir, "key"))
	conn, err := tls.Dial("tcp", b.waitLog("listening", "for", "pulsar_tls")["address"].(string),
		&tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}

	secure := wiretest.NewPeer(conn, cmdtest.Timeout)
	t.Cleanup(func() { _ = secure.Close() })
	hello := &pulsarpb.CommandConnect{
		ClientVersion:   proto.String("x"),
		ProtocolVersion: proto.Int32(21),
		AuthMethodName:  proto.String("tls"),
	}
	if got := b.roundTrip(secure, hello); !strings.HasPrefix(got, "CONNECTED") {
		t.Fatal(got)
	}

	plain, _ := b.dial("producer")
	for range 20 {
		b.signals <- syscall.SIGHUP

		for _, p := range []*wiretest.Peer{secure, plain} {
			if got := b.roundTrip(p, &pulsarpb.CommandPing{}); !strings.HasPrefix(got, "PONG") {
				t.Fatal(got)
			}
		}
	}

	b.waitLog("configuration reloaded")
}

func TestChangedClientCAsCloseOnlyUntrustedConnections(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cas := filepath.Join(dir, "cas")
	kept, keptKey := cmdtest.SelfSignedCert(t, "kept")
	removed, removedKey := cmdtest.SelfSignedCert(t, "removed")
	cmdtest.WriteFile(t, cas, slices.Concat(kept, removed))
	b, _, _ := serveTLS(t, dir, setFlags("listen.mqtt_tls="+anyPort, "auth.enabled=true", "tls.client_ca_file="+cas)...)
	connect := func(cert, key []byte) (toMQTT, toPulsar *tls.Conn) {
		pair, err := tls.X509KeyPair(cert, key)
		config := &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true}
		toMQTT, mqttErr := tls.Dial("tcp", b.address("mqtt_tls"), config)
		toPulsar, pulsarErr := tls.Dial("tcp", b.address("pulsar_tls"), config)
		if err := errors.Join(err, mqttErr, pulsarErr); err != nil {
			t.Fatal(err)
		}

		return toMQTT, toPulsar
	}
	logIn := func(toMQTT, toPulsar *tls.Conn) (*mqtttest.Client, *wiretest.Peer) {
		c := mqtttest.NewClient(t, mqtttest.NewConn(toMQTT, mqtttest.V5))
		p := wiretest.NewPeer(toPulsar, cmdtest.Timeout)
		t.Cleanup(func() { _ = p.Close() })
		c.Connect(mqtttest.Packet{CleanStart: true})
		hello := &pulsarpb.CommandConnect{
			ClientVersion:   new("x"),
			ProtocolVersion: new(int32(21)),
			AuthMethodName:  new("tls"),
		}
		if got := (&authBroker{testBroker: b}).roundTrip(p, hello); !strings.HasPrefix(got, "CONNECTED") {
			t.Fatal(got)
		}

		return c, p
	}
	keptMQTT, keptPulsar := logIn(connect(kept, keptKey))
	toMQTT, toPulsar := connect(removed, removedKey)
	removedMQTT, _ := logIn(toMQTT, toPulsar)

	cmdtest.WriteFile(t, cas+".new", kept)
	if err := os.Rename(cas+".new", cas); err != nil {
		t.Fatal(err)
	}

	b.signals <- syscall.SIGHUP
	if got := removedMQTT.Expect(mqtttest.DISCONNECT).Reason; got != 0x87 {
		t.Errorf("the untrusted MQTT client gets reason %#x, want 0x87", got)
	}

	_ = toPulsar.SetReadDeadline(time.Now().Add(cmdtest.Timeout))
	if _, err := io.Copy(io.Discard, toPulsar); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the untrusted Pulsar client stays connected")
	}

	keptMQTT.Ping()
	got := (&authBroker{testBroker: b}).roundTrip(keptPulsar, &pulsarpb.CommandPing{})
	if !strings.HasPrefix(got, "PONG") {
		t.Errorf("the trusted Pulsar client gets %s", got)
	}
}

// HTTP lookups return the advertised address verbatim. A host without a port gets the listener's
// port.
func TestAdvertisedOverHTTP(t *testing.T) {
	t.Parallel()

	for _, advertised := range []string{
		"edge.example", "edge.example:16650", "pulsar://edge.example:16650", "fe80::1", "[fe80::1]:7",
	} {
		b := serve(t, filepath.Join(t.TempDir(), "data"), "--set", "listen.advertised="+advertised)
		port := b.url[strings.LastIndex(b.url, ":")+1:]
		want := map[string]string{"edge.example": "edge.example:" + port, "fe80::1": "[fe80::1]:" + port}[advertised]
		if want == "" {
			want = strings.TrimPrefix(advertised, "pulsar://")
		}

		if got := lookupOverHTTP(t, b.admin); got != "pulsar://"+want {
			t.Errorf("advertised %q: got %q, want pulsar://%s", advertised, got, want)
		}

		b.stop()
	}
}

// lookupOverHTTP looks up a topic as clients with an http:// service URL do.
func lookupOverHTTP(t *testing.T, admin string) string {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(admin + "/lookup/v2/topic/persistent/public/default/x")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	var answer struct{ BrokerURL string }
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil {
		t.Fatal(err)
	}

	return answer.BrokerURL
}

// Lookups must not redirect a client to an address that it cannot reach.
func TestClientsWorkThroughAForwardedPort(t *testing.T) {
	t.Parallel()
	b := serve(t, t.TempDir(), setFlags("topics.auto_partitions=3")...)
	forward, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: b.address("pulsar"), Raw: true})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { forward.Close() })
	c := newClient(t, "pulsar://"+forward.Addr())
	s := newConsumer(t, c, "t", "s")
	publish(t, newProducer(t, c, producerOptions("t")), bodies("m", 9)...)
	receive(t, s, 9)
	if all := b.metricValue("wayside_connections"); all != float64(forward.Open()) {
		t.Errorf("%d of %v connections go through the forwarded port", forward.Open(), all)
	}

	for advertised, want := range map[string]string{
		"192.0.2.1":            "which is not a local address",
		"no..name":             "does not resolve",
		"pulsar://127.0.0.1:1": "which is a local address",
	} {
		got := run(t, "",
			append([]string{"doctor"}, serveArgs(t.TempDir(), setFlags("listen.advertised="+advertised)...)[1:]...)...)
		if !strings.Contains(got.stdout, want) {
			t.Errorf("%s: want %q in %s", advertised, want, got.stdout)
		}
	}
}

// A named producer's connection dies silently. The producer regains its name long before the
// broker's keepalive would detect that, and its pending message is stored. A live producer keeps
// its name.
func TestHalfOpenConnectionReleasesProducerName(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	b := serve(t, t.TempDir())
	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: strings.TrimPrefix(b.url, "pulsar://"), Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()

	far, err := pulsar.NewClient(pulsar.ClientOptions{
		URL:               "pulsar://" + link.Addr(),
		KeepAliveInterval: 4 * time.Second,
		Logger:            pulsarlog.DefaultNopLogger(),
		MetricsRegisterer: prometheus.NewRegistry(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()

	named := pulsar.ProducerOptions{Topic: "t", Name: "sensor", DisableBatching: true, SendTimeout: 45 * time.Second}
	p := newProducer(t, far, named)
	publish(t, p, "before")
	if err := link.SetMode(wiretest.Blackhole); err != nil {
		t.Fatal(err)
	}

	pending := make(chan error, 1)
	p.SendAsync(t.Context(), &pulsar.ProducerMessage{Payload: []byte("lost")},
		func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { pending <- err })
	cmdtest.Eventually(t, "the proxy drops the message", func() bool {
		return link.Counts(wiretest.Blackhole).DroppedBytes[wiretest.Up] > 0
	})
	if err := link.SetMode(wiretest.Pass); err != nil { // the old connection stays blackholed
		t.Fatal(err)
	}

	if err := <-pending; err != nil {
		t.Fatal(err)
	}

	if n := link.Counts(wiretest.Pass).Accepted; n < 2 {
		t.Errorf("got %d connections, want at least 2", n)
	}

	if _, err := b.client().CreateProducer(named); err == nil || !strings.Contains(err.Error(), "ProducerBusy") {
		t.Errorf("second producer with the same name: got %v, want ProducerBusy", err)
	}
}
