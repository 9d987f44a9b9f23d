package systemtest

import (
	"encoding/json"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/golang-jwt/jwt/v5"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/edge/admin/console"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// testSecret signs the tokens of these tests.
var testSecret = []byte(strings.Repeat("s", 32))

func tokenFor(t *testing.T, secret []byte, role string, until time.Time) string {
	t.Helper()
	text, err := jwt.NewWithClaims(jwt.SigningMethodHS256,
		jwt.MapClaims{"sub": role, "exp": until.Unix()}).SignedString(secret)
	if err != nil {
		t.Fatal(err)
	}

	return text
}

// authBroker is a broker with authentication. In plant/line, the role producer may produce and the
// role consumer may consume. The role tenantadmin administers the tenant, and root is a superuser.
type authBroker struct {
	*testBroker
	tokens map[string]string // by role; empty sends no credentials
}

func serveWithAuth(t *testing.T, args ...string) *authBroker {
	t.Helper()
	dir := t.TempDir()
	cmdtest.WriteFile(t, filepath.Join(dir, "secret"), testSecret)
	b := &authBroker{tokens: map[string]string{"none": ""}}
	b.testBroker = serve(t, filepath.Join(dir, "data"), append([]string{"--set", "auth.enabled=true",
		"--set", "auth.token.secret_key_file=" + filepath.Join(dir, "secret"), "--set", "auth.superuser_roles=[root]"},
		args...)...)
	t.Cleanup(b.stop)
	hour := time.Now().Add(time.Hour)
	for _, role := range []string{"producer", "consumer", "tenantadmin", "root", "other"} {
		b.tokens[role] = tokenFor(t, testSecret, role, hour)
	}

	b.tokens["wrong"] = tokenFor(t, []byte(strings.Repeat("x", 32)), "root", hour)
	b.tokens["expired"] = tokenFor(t, testSecret, "root", time.Now().Add(-time.Hour))
	for _, step := range []string{
		`PUT /admin/v2/tenants/plant {"adminRoles":["tenantadmin"],"allowedClusters":["standalone"]}`,
		"PUT /admin/v2/namespaces/plant/line",
		`POST /admin/v2/namespaces/plant/line/permissions/producer ["produce"]`,
		`POST /admin/v2/namespaces/plant/line/permissions/consumer ["consume"]`,
		"PUT /admin/v2/persistent/plant/line/t",
		`POST /admin/v2/schemas/plant/line/t/schema {"type":"STRING","schema":"","properties":{}}`,
		"PUT /admin/v2/persistent/plant/line/t/subscription/s",
	} {
		if status, text := b.request("root", step); status >= 300 {
			t.Fatalf("%s: %d %s", step, status, text)
		}
	}

	return b
}

// request sends "METHOD PATH BODY" with a role's token.
func (b *authBroker) request(role, request string) (status int, text string) {
	b.t.Helper()
	parts := append(strings.SplitN(request, " ", 3), "")
	r, err := http.NewRequest(parts[0], b.admin+parts[1], strings.NewReader(parts[2]))
	if err != nil {
		b.t.Fatal(err)
	}

	if parts[2] != "" {
		r.Header.Set("Content-Type", "application/json")
	}

	if token := b.tokens[role]; token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}

	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: cmdtest.Timeout}).Do(r)
	if err != nil {
		b.t.Fatal(err)
	}
	defer response.Body.Close()

	raw, err := io.ReadAll(response.Body)
	if err != nil {
		b.t.Fatal(err)
	}

	return response.StatusCode, string(raw)
}

// dial connects with a role's token and returns the broker's response.
func (b *authBroker) dial(role string) (*wiretest.Peer, string) {
	b.t.Helper()
	p, err := wiretest.Dial(strings.TrimPrefix(b.url, "pulsar://"), cmdtest.Timeout)
	if err != nil {
		b.t.Fatal(err)
	}

	b.t.Cleanup(func() { _ = p.Close() })
	m := &pulsarpb.CommandConnect{ClientVersion: proto.String("x"), ProtocolVersion: proto.Int32(21)}
	if token := b.tokens[role]; token != "" {
		m.AuthMethodName = proto.String("token")
		m.AuthData = []byte(token)
	}

	return p, b.roundTrip(p, m)
}

// roundTrip sends a command and returns the response in wire.Dump format.
func (b *authBroker) roundTrip(p *wiretest.Peer, m proto.Message) string {
	b.t.Helper()
	if err := p.Send(m); err != nil {
		b.t.Fatal(err)
	}

	for {
		answer, err := p.Next()
		if err != nil {
			b.t.Fatalf("%s: %v", wire.Wrap(m).GetType(), err)
		}

		if answer.GetType() != pulsarpb.BaseCommand_PING {
			return wire.Dump(answer.Frame)
		}
	}
}

// roles names the columns of the permission tables below: "+" is allowed, "-" is not authorized and
// "!" is not authenticated.
var roles = []string{"none", "wrong", "expired", "other", "producer", "consumer", "tenantadmin", "root"}

// A denied command must not close the connection.
func TestPulsarPermissionsByRole(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	const topic = "persistent://plant/line/t"
	id := func(n uint64) *uint64 { return &n }
	subscribe := func(name string) *pulsarpb.CommandSubscribe {
		return &pulsarpb.CommandSubscribe{
			Topic:        proto.String(topic),
			Subscription: &name,
			SubType:      pulsarpb.CommandSubscribe_Shared.Enum(),
			ConsumerId:   id(1),
			RequestId:    id(7),
		}
	}
	reader := subscribe("r")
	reader.Durable = proto.Bool(false)
	reader.ConsumerId = id(2)
	text := &pulsarpb.Schema{Name: proto.String("t"), Type: pulsarpb.Schema_String.Enum(), SchemaData: []byte{}}
	for _, action := range []struct {
		name, allowed string
		command       proto.Message
	}{
		{
			"partitions",
			"!!!-++++",
			&pulsarpb.CommandPartitionedTopicMetadata{Topic: proto.String(topic), RequestId: id(7)},
		},
		{"lookup", "!!!-++++", &pulsarpb.CommandLookupTopic{Topic: proto.String(topic), RequestId: id(7)}},
		{
			"lookup of a missing namespace",
			"!!!-----",
			&pulsarpb.CommandLookupTopic{Topic: proto.String("persistent://plant/none/t"), RequestId: id(7)},
		},
		{
			"produce",
			"!!!-+-++",
			&pulsarpb.CommandProducer{Topic: proto.String(topic), ProducerId: id(1), RequestId: id(7)},
		},
		{
			"produce to a new topic",
			"!!!-+-++",
			&pulsarpb.CommandProducer{
				Topic:      proto.String("persistent://plant/line/new"),
				ProducerId: id(2),
				RequestId:  id(7),
			},
		},
		{
			"produce with an initial subscription",
			"!!!---++",
			&pulsarpb.CommandProducer{
				Topic:                   proto.String(topic),
				ProducerId:              id(3),
				RequestId:               id(7),
				InitialSubscriptionName: proto.String("i"),
			},
		},
		{
			"produce in another tenant",
			"!!!----+",
			&pulsarpb.CommandProducer{
				Topic:      proto.String("persistent://public/default/t"),
				ProducerId: id(4),
				RequestId:  id(7),
			},
		},
		{"subscribe", "!!!--+++", subscribe("s")},
		{"read", "!!!--+++", reader},
		{
			"list topics",
			"!!!-++++",
			&pulsarpb.CommandGetTopicsOfNamespace{RequestId: id(7), Namespace: proto.String("plant/line")},
		},
		{
			"watch topics",
			"!!!-++++",
			&pulsarpb.CommandWatchTopicList{
				RequestId:     id(7),
				WatcherId:     id(1),
				Namespace:     proto.String("plant/line"),
				TopicsPattern: proto.String("persistent://plant/line/none"),
			},
		},
		{"read a schema", "!!!-++++", &pulsarpb.CommandGetSchema{RequestId: id(7), Topic: proto.String(topic)}},
		{
			"register a schema",
			"!!!-+-++",
			&pulsarpb.CommandGetOrCreateSchema{RequestId: id(7), Topic: proto.String(topic), Schema: text},
		},
	} {
		for i, role := range roles {
			p, hello := b.dial(role)
			got := byte('!')
			if strings.HasPrefix(hello, "CONNECTED") {
				answer := b.roundTrip(p, action.command)
				got = '+'
				if strings.Contains(answer, "rror:") || strings.Contains(answer, "error_code:") {
					got = '-'
				}

				denied := strings.Contains(answer, "AuthorizationError")
				missing := strings.Contains(action.name, "missing") && (role == "tenantadmin" || role == "root")
				if got == '-' && denied == missing {
					t.Errorf("%s as %s: %s", action.name, role, answer)
				}

				if answer := b.roundTrip(p, &pulsarpb.CommandPing{}); !strings.HasPrefix(answer, "PONG") {
					t.Errorf("%s as %s: got %s, want PONG", action.name, role, answer)
				}
			} else if !strings.Contains(hello, "AuthenticationError") {
				t.Errorf("%s: %s", role, hello)
			}

			if got != action.allowed[i] {
				t.Errorf("%s as %s: %c, want %c", action.name, role, got, action.allowed[i])
			}

			_ = p.Close()
		}
	}
}

func TestHTTPPermissionsByRole(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	const topic = "/admin/v2/persistent/plant/line/t"
	for _, action := range []struct{ request, allowed string }{
		{"GET /healthz", "++++++++"},
		{"GET /readyz", "++++++++"},
		{"GET /metrics", "!!!----+"},
		{"GET /", "++++++++"},
		{"GET /dashboard/main.js", "++++++++"},
		{"GET /admin/v2/wayside/access", "!!!+++++"},
		{"GET /admin/v2/wayside/topics", "!!!+++++"},
		{"GET " + topic + "/wayside/messages", "!!!--+++"},
		{"GET " + topic + "/wayside/keys", "!!!--+++"},
		{"POST /admin/v2/wayside/sensors/forget", "!!!----+"},
		{"POST " + topic + `/wayside/messages {"payload":"x"}`, "!!!-+-++"},
		{"GET /admin/v2/clusters", "!!!+++++"},
		{"GET /admin/v2/brokers/version", "!!!+++++"},
		{"GET /admin/v2/brokers/health", "!!!----+"},
		{"GET /admin/v2/wayside/status", "!!!----+"},
		{"GET /admin/v2/wayside/backup", "!!!-----"},
		{"POST /admin/v2/wayside/uplink/pause {}", "!!!----+"},
		{"GET /admin/v2/tenants", "!!!----+"},
		{"GET /admin/v2/tenants/plant", "!!!---++"},
		{`POST /admin/v2/tenants/plant {"adminRoles":["tenantadmin"],"allowedClusters":["standalone"]}`, "!!!----+"},
		{"DELETE /admin/v2/tenants/none", "!!!----+"},
		{"GET /admin/v2/namespaces/plant", "!!!---++"},
		{"GET /admin/v2/namespaces/public", "!!!----+"},
		{"GET /admin/v2/namespaces/plant/line", "!!!---++"},
		{"PUT /admin/v2/namespaces/plant/new", "!!!---++"},
		{"GET /admin/v2/namespaces/plant/line/topics", "!!!-++++"},
		{"GET /admin/v2/persistent/plant/line", "!!!-++++"},
		{"GET /admin/v2/namespaces/plant/line/permissions", "!!!---++"},
		{`POST /admin/v2/namespaces/plant/line/permissions/x ["produce"]`, "!!!---++"},
		{"DELETE /admin/v2/namespaces/plant/line/permissions/x", "!!!---++"},
		{"GET /admin/v2/namespaces/plant/line/messageTTL", "!!!---++"},
		{"POST /admin/v2/namespaces/plant/line/messageTTL 60", "!!!---++"},
		{"PUT /admin/v2/namespaces/plant/line/unload", "!!!----+"},
		{"GET /lookup/v2/topic/persistent/plant/line/t", "!!!-++++"},
		{"GET " + topic + "/partitions", "!!!-++++"},
		{"GET " + topic + "/stats", "!!!-++++"},
		{"GET " + topic + "/internalStats", "!!!-++++"},
		{"GET " + topic + "/permissions", "!!!---++"},
		{`POST ` + topic + `/permissions/x ["produce"]`, "!!!---++"},
		{"GET " + topic + "/subscriptions", "!!!--+++"},
		{"GET " + topic + "/lastMessageId", "!!!--+++"},
		{"GET " + topic + "/subscription/s/position/1", "!!!--+++"},
		{"POST " + topic + "/subscription/s/skip_all", "!!!--+++"},
		{"PUT " + topic + "/unload", "!!!---++"},
		{"PUT " + topic + "/partitions 3", "!!!---++"},
		{"POST " + topic + "/terminate", "!!!---++"},
		{"GET /admin/v2/schemas/plant/line/t/schema", "!!!-++++"},
		{`POST /admin/v2/schemas/plant/line/t/schema {"type":"STRING","schema":"","properties":{}}`, "!!!-+-++"},
		{"DELETE /admin/v2/schemas/plant/line/t/schema", "!!!---++"},
		{"DELETE " + topic, "!!!---++"},
	} {
		for i, role := range roles {
			status, text := b.request(role, action.request)
			got := byte('+') // any other status means that the request passed authorization
			switch status {
			case http.StatusUnauthorized:
				got = '!'
			case http.StatusForbidden:
				got = '-'
			case http.StatusInternalServerError:
				t.Errorf("%s as %s: %s", action.request, role, text)
			}

			if got != action.allowed[i] {
				t.Errorf("%s as %s: %d %s, want %c", action.request, role, status, text, action.allowed[i])
			}
		}
	}
}

// Revoking a permission closes exactly the producers and consumers that needed it. The connection
// stays open, as in Pulsar.
func TestRevokedPermissionsCloseProducersAndConsumers(t *testing.T) {
	t.Parallel()
	g := serveWithAuth(t)
	const ns, topic = "/admin/v2/namespaces/plant/line", "persistent://plant/line/t"
	ask := func(request string) {
		t.Helper()
		if status, text := g.request("root", request); status != http.StatusNoContent {
			t.Fatalf("%s: %d %s", request, status, text)
		}
	}
	ask(`POST ` + ns + `/permissions/other ["produce","consume"]`)
	p, _ := g.dial("other")
	n := uint64(0)
	request := func() *uint64 { n++; return &n }
	produce := func(id uint64) string {
		return g.roundTrip(p, &pulsarpb.CommandProducer{
			Topic:      proto.String(topic),
			ProducerId: &id,
			RequestId:  request(),
		})
	}
	subscribe := func(id uint64, name string) string {
		return g.roundTrip(p, &pulsarpb.CommandSubscribe{
			Topic:        proto.String(topic),
			Subscription: &name,
			SubType:      pulsarpb.CommandSubscribe_Shared.Enum(),
			ConsumerId:   &id,
			RequestId:    request(),
		})
	}
	want := func(got, text string) {
		t.Helper()
		if !strings.HasPrefix(got, text) {
			t.Fatalf("want %s, got %s", text, got)
		}
	}
	next := func(text string) {
		t.Helper()
		got, err := p.Next()
		for err == nil && got.GetType() == pulsarpb.BaseCommand_PING {
			got, err = p.Next()
		}

		if err != nil {
			t.Fatalf("want %s: %v", text, err)
		}

		want(wire.Dump(got.Frame), text)
	}
	want(produce(1), "PRODUCER_SUCCESS")
	want(subscribe(1, "a"), "SUCCESS")
	want(subscribe(2, "b"), "SUCCESS")

	ask(`POST ` + ns + `/permissions/subscription/b ["consumer"]`) // restrict b to another role
	next("CLOSE_CONSUMER {consumer_id:2 ")
	want(subscribe(3, "b"), "ERROR {request_id:4 error:AuthorizationError")

	ask(`POST ` + ns + `/permissions/other ["produce"]`)
	next("CLOSE_CONSUMER {consumer_id:1 ")
	want(subscribe(4, "a"), "ERROR {request_id:5 error:AuthorizationError")

	ask(`POST /admin/v2/persistent/plant/line/t/permissions/other ["produce"]`) // a topic-level grant
	ask("DELETE " + ns + "/permissions/other")
	want(g.roundTrip(p, &pulsarpb.CommandPing{}), "PONG") // nothing was closed
	ask("DELETE /admin/v2/persistent/plant/line/t/permissions/other")
	next("CLOSE_PRODUCER {producer_id:1 ")
	want(produce(2), "ERROR {request_id:6 error:AuthorizationError")

	ask(`POST /admin/v2/tenants/plant {"adminRoles":["tenantadmin","other"],"allowedClusters":["standalone"]}`)
	want(produce(3), "PRODUCER_SUCCESS")
	ask(`POST /admin/v2/tenants/plant {"adminRoles":["tenantadmin"],"allowedClusters":["standalone"]}`)
	next("CLOSE_PRODUCER {producer_id:3 ")
	want(g.roundTrip(p, &pulsarpb.CommandPing{}), "PONG")
}

// Grants survive a restart and are deleted with their topic.
func TestPermissionsSurviveRestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cmdtest.WriteFile(t, filepath.Join(dir, "secret"), testSecret)
	args := []string{
		"--set", "auth.enabled=true", "--set", "auth.token.secret_key_file=" + filepath.Join(dir, "secret"),
		"--set", "auth.superuser_roles=[root]",
	}
	g := &authBroker{tokens: map[string]string{"root": tokenFor(t, testSecret, "root", time.Now().Add(time.Hour))}}
	const ns, topic = "/admin/v2/namespaces/public/default/permissions", "/admin/v2/persistent/public/default/t"
	for _, run := range [][][2]string{
		{
			{`POST ` + ns + `/a ["consume","fly"]`, ""},
			{`POST ` + ns + `/subscription/s ["a","b"]`, ""},
			{"DELETE " + ns + "/s/b", ""},
			{"PUT " + topic, ""},
			{`POST ` + topic + `/permissions/a ["produce"]`, ""},
		},
		{
			{"GET " + ns, `{"a":["consume"]}`},
			{"GET " + ns + "/subscription", `{"s":["a"]}`},
			{"GET " + topic + "/permissions", `{"a":["consume","produce"]}`},
			{"DELETE " + topic, ""},
			{"PUT " + topic, ""},
			{"GET " + topic + "/permissions", `{"a":["consume"]}`},
		},
	} {
		g.testBroker = serve(t, filepath.Join(dir, "data"), args...)
		for _, step := range run {
			if status, text := g.request("root", step[0]); status >= 300 || text != step[1] {
				t.Errorf("%s: %d %s, want %s", step[0], status, text, step[1])
			}
		}

		g.stop()
	}
}

func TestTransactionsAreOffByDefault(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	p, _ := b.dial("root")
	got := b.roundTrip(p, &pulsarpb.CommandTcClientConnectRequest{RequestId: proto.Uint64(1), TcId: proto.Uint64(0)})
	if !strings.Contains(got, "NotAllowedError") || !strings.Contains(got, "topics.transactions") {
		t.Errorf("got %s, want a refusal that names the key", got)
	}
}

// Transaction IDs are easy to guess, so other roles must not extend or end a transaction. The owner
// is limited to its own permissions.
func TestOnlyTheOwnerUsesATransaction(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, "--set", "topics.transactions=true")
	id := func(n uint64) *uint64 { return &n }
	owner, _ := b.dial("producer")
	got := b.roundTrip(owner, &pulsarpb.CommandTcClientConnectRequest{RequestId: id(1), TcId: id(0)})
	if strings.Contains(got, "error") {
		t.Fatal(got)
	}

	if got := b.roundTrip(owner, &pulsarpb.CommandNewTxn{
		RequestId:     id(2),
		TxnTtlSeconds: id(60_000),
		TcId:          id(0),
	}); strings.Contains(got, "error") {
		t.Fatal(got)
	}

	add := func(topic string) proto.Message {
		return &pulsarpb.CommandAddPartitionToTxn{
			RequestId:      id(3),
			TxnidMostBits:  id(0),
			TxnidLeastBits: id(0),
			Partitions:     []string{topic},
		}
	}
	subscribed := &pulsarpb.CommandAddSubscriptionToTxn{RequestId: id(4), TxnidMostBits: id(0), TxnidLeastBits: id(0),
		Subscription: []*pulsarpb.Subscription{{Topic: proto.String("plant/line/t"), Subscription: proto.String("s")}}}
	end := &pulsarpb.CommandEndTxn{
		RequestId:      id(5),
		TxnidMostBits:  id(0),
		TxnidLeastBits: id(0),
		TxnAction:      pulsarpb.TxnAction_ABORT.Enum(),
	}
	for _, step := range []struct {
		role    string
		command proto.Message
		allowed bool
	}{
		{"tenantadmin", add("plant/line/t"), false},
		{"tenantadmin", end, false},
		{"other", end, false},
		{"producer", add("public/default/t"), false},
		{"producer", subscribed, false},
		{"producer", add("plant/line/t"), true},
		{"producer", end, true},
	} {
		p, _ := b.dial(step.role)
		got := b.roundTrip(p, step.command)
		if strings.Contains(got, "AuthorizationError") == step.allowed ||
			(step.allowed && strings.Contains(got, "error")) {
			t.Errorf("%s: %s", step.role, got)
		}

		_ = p.Close()
	}
}

// Every role can read a transaction's metadata, as on Pulsar, but sees only the topics on
// which it has a permission. Only the owner and superusers can abort it.
func TestTransactionMetadataShowsOnlyPermittedTopics(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, "--set", "topics.transactions=true")
	id := proto.Uint64
	root, _ := b.dial("root")
	for _, command := range []proto.Message{
		&pulsarpb.CommandTcClientConnectRequest{RequestId: id(1), TcId: id(0)},
		&pulsarpb.CommandNewTxn{RequestId: id(2), TxnTtlSeconds: id(60_000), TcId: id(0)},
		&pulsarpb.CommandProducer{Topic: proto.String("secret"), ProducerId: id(1), RequestId: id(3)},
		&pulsarpb.CommandAddPartitionToTxn{
			RequestId:      id(4),
			TxnidMostBits:  id(0),
			TxnidLeastBits: id(0),
			Partitions:     []string{"plant/line/t", "secret"},
		},
		&pulsarpb.CommandAddSubscriptionToTxn{RequestId: id(5), TxnidMostBits: id(0), TxnidLeastBits: id(0),
			Subscription: []*pulsarpb.Subscription{
				{Topic: proto.String("plant/line/t"), Subscription: proto.String("s")},
			}},
	} {
		if got := b.roundTrip(root, command); strings.Contains(got, "error") {
			t.Fatal(got)
		}
	}

	for role, want := range map[string][2]int{
		"root":        {2, 1},
		"tenantadmin": {2, 0},
		"consumer":    {2, 0},
		"other":       {0, 0},
	} {
		status, text := b.request(role, "GET /admin/v3/transactions/transactionMetadata/0/0")
		got := [2]int{strings.Count(text, "plant/line/t"), strings.Count(text, "secret")}
		if status != http.StatusOK || got != want {
			t.Errorf("%s: %d %s, want the two topics named %v times", role, status, text, want)
		}
	}

	status, _ := b.request("none", "GET /admin/v3/transactions/transactionMetadata/0/0")
	if status != http.StatusUnauthorized {
		t.Errorf("without credentials: %d", status)
	}

	if status, _ := b.request("tenantadmin",
		"POST /admin/v3/transactions/abortTransaction/0/0"); status != http.StatusForbidden {
		t.Errorf("abort by another role: %d", status)
	}
}

func TestUnknownTenantIsNotFoundForEveryRole(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	id := proto.Uint64(1)
	topic := proto.String("persistent://nobody/line/t")
	for _, role := range []string{"other", "producer", "tenantadmin", "root"} {
		p, _ := b.dial(role)
		for _, command := range []proto.Message{
			&pulsarpb.CommandPartitionedTopicMetadata{Topic: topic, RequestId: id},
			&pulsarpb.CommandLookupTopic{Topic: topic, RequestId: id},
			&pulsarpb.CommandProducer{Topic: topic, ProducerId: id, RequestId: id},
			&pulsarpb.CommandSubscribe{
				Topic:        topic,
				Subscription: proto.String("s"),
				SubType:      pulsarpb.CommandSubscribe_Shared.Enum(),
				ConsumerId:   id,
				RequestId:    id,
			},
		} {
			if got := b.roundTrip(p, command); !strings.Contains(got, "TopicNotFound") {
				t.Errorf("%s: %s", role, got)
			}
		}

		for _, path := range []string{
			"/lookup/v2/topic/persistent/nobody/line/t",
			"/admin/v2/persistent/nobody/line/t/partitions",
			"/admin/v2/persistent/nobody/line/t/stats",
			"/admin/v2/persistent/nobody/line",
			"/admin/v2/namespaces/nobody/line/topics",
			"/admin/v2/schemas/nobody/line/t/schema",
		} {
			b.expect(role, "GET "+path, http.StatusNotFound)
		}
	}
}

func TestDashboardReflectsRolePermissions(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	for role, want := range map[string]struct {
		topics int
		access console.Access
	}{
		"other":       {0, console.Access{}},
		"producer":    {1, console.Access{Produce: true}},
		"consumer":    {1, console.Access{Consume: true}},
		"tenantadmin": {1, console.Access{Produce: true, Consume: true}},
		"root":        {1, console.Access{Produce: true, Consume: true, Superuser: true}},
	} {
		want.access.Enabled = true
		want.access.Role = role
		var page console.TopicPage
		status, text := b.request(role, "GET "+console.TopicPagePath)
		err := json.Unmarshal([]byte(text), &page)
		if err != nil || status != 200 || page.Total != want.topics || len(page.Topics) != want.topics {
			t.Errorf("%s: got %s, want %d topics", role, text, want.topics)
		}

		var access console.Access
		status, text = b.request(role, "GET "+console.AccessPath+"?topic=persistent://plant/line/t")
		if err := json.Unmarshal([]byte(text), &access); err != nil || status != 200 || access != want.access {
			t.Errorf("%s: got access %s, want %+v", role, text, want.access)
		}
	}
}

func TestOnlyConsumersSeeKeysAndValues(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t)
	const path = "/admin/v2/persistent/plant/line/t"
	b.request("producer", "POST "+path+`/wayside/messages {"key":"secret-key","payload":"secret-value"}`)

	for role, allowed := range map[string]bool{"other": false, "producer": false, "consumer": true} {
		for _, endpoint := range []string{console.TopicPagePath, path + "/wayside/summary", path + console.KeysSuffix} {
			if _, text := b.request(role, "GET "+endpoint); strings.Contains(text, "secret") != allowed {
				t.Errorf("%s: GET %s = %s", role, endpoint, text)
			}
		}
	}

	b.request("root", "DELETE "+path+"?force=true")
	b.request("root", "PUT "+path)
	status, text := b.request("root", "GET "+path+console.KeysSuffix)
	if status != http.StatusOK || strings.Contains(text, "secret") {
		t.Errorf("a new topic of the same name has the keys %s", text)
	}
}

// statusWithHost sends "METHOD PATH" as a browser does after DNS rebinding, and returns the status.
func (b *authBroker) statusWithHost(role, host, request string) int {
	b.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequest(method, b.admin+path, nil)
	if err != nil {
		b.t.Fatal(err)
	}

	r.Host = host
	r.Close = true
	r.Header.Set("Origin", "http://"+host)
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	if token := b.tokens[role]; token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}

	response, err := httpClient.Do(r)
	if err != nil {
		b.t.Fatal(err)
	}
	defer response.Body.Close()

	return response.StatusCode
}

func TestForeignHostIsRefusedWithoutAuthentication(t *testing.T) {
	t.Parallel()
	b := &authBroker{
		serve(t, filepath.Join(t.TempDir(), "data"), setFlags("listen.advertised=edge.example:6650")...),
		map[string]string{"any": "ignored"},
	}
	t.Cleanup(b.stop)

	for _, host := range []string{
		"evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example",
		"edge.example.evil.example", "2130706433",
	} {
		for _, request := range []string{
			"GET /", "GET /metrics", "GET /readyz", "GET /admin/v2/tenants",
			"PUT /admin/v2/persistent/public/default/t", "POST /admin/v2/wayside/backup",
		} {
			if status := b.statusWithHost("any", host, request); status != http.StatusForbidden {
				t.Errorf("%s with host %s: %d, want 403", request, host, status)
			}
		}
	}

	for _, host := range []string{
		"localhost", "LocalHost.:1", "192.0.2.7", "192.0.2.7:8080", "[::1]", "[2001:db8::1]:8080", "Edge.Example:8080",
	} {
		if status := b.statusWithHost("", host, "GET /admin/v2/tenants"); status != http.StatusOK {
			t.Errorf("host %s: %d, want 200", host, status)
		}
	}
}

func TestForeignHostGetsNoAnonymousRole(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, setFlags("auth.anonymous_role=root", "listen.admin_hosts=[pump.example]")...)
	for _, c := range []struct {
		role, host string
		want       int
	}{
		{"none", "evil.example", http.StatusForbidden},
		{"wrong", "evil.example", http.StatusUnauthorized},
		{"root", "evil.example", http.StatusOK},
		{"none", "pump.example:8080", http.StatusOK},
	} {
		if status := b.statusWithHost(c.role, c.host, "GET /admin/v2/tenants"); status != c.want {
			t.Errorf("%+v: %d", c, status)
		}
	}
}

func TestMetricsCanBeMadePublic(t *testing.T) {
	t.Parallel()
	serveWithAuth(t, setFlags("auth.anonymous_role=guest")...).expect("none", "GET /metrics", http.StatusUnauthorized)
	serveWithAuth(t, setFlags("auth.authenticate_metrics=false")...).expect("none", "GET /metrics", http.StatusOK)
}
