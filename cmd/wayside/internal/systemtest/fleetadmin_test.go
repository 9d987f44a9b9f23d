//go:build !lean

package systemtest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
	"wayside/uplink/cloud"
	"wayside/uplink/fleet"
	"wayside/uplink/fleet/joinfile"
)

// administeredHub is a running hub from wayside init --hub.
type administeredHub struct {
	*testBroker
	dir  string
	args []string // of serve
}

func startAdministeredHub(t *testing.T, settings ...string) *administeredHub {
	t.Parallel()
	h := &administeredHub{dir: dirWithSharedKeys(t)}
	initHubIn(t, h.dir)
	h.args = append(setFlags(append([]string{
		"listen.pulsar_tls=127.0.0.1:0", "listen.mqtt=127.0.0.1:0", "listen.mqtt_tls=", "storage.commit_delay=0s",
	}, settings...)...), "-c", h.dir+"/wayside.yaml")
	h.testBroker = serve(t, h.dir+"/data", h.args...)

	return h
}

// command runs a command with the hub's variables. pairs replace some of them.
func (h *administeredHub) command(line string, pairs ...string) result {
	h.t.Helper()
	env := cmdtest.Env(append(pairs, "ADMIN_URL", h.admin, "SERVICE_URL", h.url,
		"ADMIN_TOKEN_FILE", h.dir+"/admin.token", "TOKEN_KEY_FILE", h.dir+"/token.key")...)

	return runWithEnv(h.t, env, "", strings.Fields(strings.ReplaceAll(line, "DIR", h.dir))...)
}

// add invites a gateway. It saves the token of the join file as NAME.token.
func (h *administeredHub) add(name string, pairs ...string) *joinfile.File {
	h.t.Helper()
	h.command("fleet add --forward home/# -o DIR/join "+name, pairs...).want(h.t, exit.OK, "wayside join join", "")

	f, err := joinfile.Decode([]byte(filesIn(h.dir)["join"]))
	if err != nil {
		h.t.Fatal(err)
	}

	writeInto(h.t, h.dir, name+".token", f.Token)

	return f
}

// call makes a request with the token in a file of the hub's directory.
func (h *administeredHub) call(token, method, path, body string) (status int, reply string) {
	h.t.Helper()
	text, _ := os.ReadFile(h.dir + "/" + token + ".token")
	request, _ := http.NewRequest(method, h.admin+"/admin/v2/"+path, strings.NewReader(body))
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(text)))

	response, err := httpClient.Do(request)
	if err != nil {
		h.t.Fatal(err)
	}
	defer response.Body.Close()

	content, _ := io.ReadAll(response.Body)

	return response.StatusCode, string(content)
}

func (h *administeredHub) mustCall(method, path, body string) string {
	h.t.Helper()
	status, reply := h.call("admin", method, path, body)
	if status/100 != 2 {
		h.t.Fatalf("%s %s: %d %s", method, path, status, reply)
	}

	return reply
}

// wantAccess checks whether a token may use the readings, the status topic and the commands.
func (h *administeredHub) wantAccess(token string, want bool) {
	h.t.Helper()

	for _, topic := range []string{"plant/readings-partition-0", "status/wayside.status", "commands/all"} {
		status, reply := h.call(token, "GET", "persistent/acme/"+topic+"/stats", "")
		if isRefused := status == http.StatusForbidden || status == http.StatusUnauthorized; isRefused == want {
			h.t.Errorf("%s on %s: %d %.100s", token, topic, status, reply)
		}
	}
}

func (h *administeredHub) dialer() *cloud.Dialer {
	token := func() (string, error) { return strings.TrimSpace(filesIn(h.dir)["admin.token"]), nil }
	return cloud.NewDialer(cloud.DialConfig{URL: h.url, Auth: cloud.Auth{Token: token}, BrokerMetadata: true})
}

// register reads the topic of the register.
func (h *administeredHub) register() fleet.Register {
	h.t.Helper()

	register := fleet.Register{}
	reader := h.dialer().NewTopicReader(h.t.Context(), cloud.TopicReaderOptions{
		Topic: "persistent://acme/status/wayside.gateways", Subscription: "test", Timeout: cmdtest.Timeout,
		Visit: func(m cloud.TopicMessage) { register.Apply(m.Key, m.Payload) },
	})
	defer reader.Close()

	if err := reader.CatchUp(); err != nil {
		h.t.Fatal(err)
	}

	return register
}

// through returns the URL of a proxy for the admin API. intercept reports whether it has answered a request.
func (h *administeredHub) through(intercept func(http.ResponseWriter, *http.Request) bool) string {
	target, _ := url.Parse(h.admin)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = httpClient.Transport
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !intercept(w, r) {
			proxy.ServeHTTP(w, r)
		}
	}))
	h.t.Cleanup(server.Close)

	return server.URL
}

// failing returns the URL of a proxy that fails the requests that match.
func (h *administeredHub) failing(match func(*http.Request) bool) string {
	return h.through(func(w http.ResponseWriter, r *http.Request) bool {
		fails := match(r)
		if fails {
			http.Error(w, "injected", http.StatusServiceUnavailable)
		}

		return fails
	})
}

func TestFleetVerbsTakeAGatewayThroughItsLife(t *testing.T) {
	h := startAdministeredHub(t)
	h.command("fleet add pump-7 -o DIR/join").want(t, exit.Usage, "", "missing --forward")

	f := h.add("pump-7")
	isComplete := strings.HasPrefix(f.URL, "pulsar+ssl://hub.example.com:") && f.CA == filesIn(h.dir)["ca.crt"] &&
		f.ConfigTopic == "acme/config/pump-7" && f.GapTopic == "" &&
		slices.Equal(f.Publish, []string{"all/#", "cmnd/#"})
	if !isComplete || !strings.Contains(f.Fleet, `mqtt: "home/#"`) || !strings.Contains(f.Fleet, "site/{edge}/") {
		t.Errorf("the join file is %+v", f)
	}

	refusals := h.command("clients refusals --token-file DIR/admin.token --admin " + h.admin)
	if refusals.code != exit.OK || strings.Contains(refusals.stdout, "without-grant") {
		t.Errorf("the hub counts the command's own test as a refusal: %+v", refusals)
	}

	h.wantAccess("ops", true)
	h.command("fleet add pump-8 -o DIR/join --forward tele/#").want(t, exit.Usage, "", "other routes")
	h.command("fleet add pump-8 -o -").want(t, exit.OK, "-----BEGIN WAYSIDE JOIN-----", "")

	// A rotation keeps the newest of several tokens.
	for _, name := range []string{"first", "second"} {
		writeInto(t, h.dir, name+".token", filesIn(h.dir)["pump-7.token"])
		h.add("pump-7")
	}

	if entry := h.register()["pump-7"]; entry.Tokens != 3 || !entry.Joined || entry.Invited == 0 {
		t.Errorf("during the rotation, the entry is %+v", entry)
	}

	h.command("fleet finish-rotation pump-7 --force").want(t, exit.OK, "now has only the role", "")
	h.wantAccess("first", false)
	h.wantAccess("second", false)
	h.wantAccess("pump-7", true)

	send := func(name string) result {
		return h.command("pub acme/commands/" + name + " -m kept --token-file DIR/ops.token --url " + h.url)
	}
	send("pump-77").want(t, exit.Failure, "", "TopicNotFound")

	h.command("fleet revoke pump-7").want(t, exit.OK, "pump-7 is revoked", "")
	h.wantAccess("pump-7", false)
	send("pump-7").want(t, exit.OK, "1 confirmed", "")
	if register := h.register(); len(register) != 2 || !register["pump-7"].Revoked() || register["pump-8"].Tokens != 1 {
		t.Errorf("after the revocation, the register is %+v", register)
	}

	h.add("pump-7")
	h.command("sub acme/commands/pump-7 -s wayside.pump-7 -n 1 --token-file DIR/pump-7.token --url "+h.url).want(t,
		exit.OK, "kept", anything)

	h.command("fleet retire pump-7").want(t, exit.OK, "pump-7 is retired", "")
	h.wantAccess("pump-7", false)
	send("pump-7").want(t, exit.Failure, "", "TopicNotFound")
	if _, isListed := h.register()["pump-7"]; isListed {
		t.Error("the register lists the retired gateway")
	}
}

func TestFleetAddGrantsTheTopicsOfTheFleetsFile(t *testing.T) {
	h := startAdministeredHub(t)
	writeInto(t, h.dir, "fleet.yaml", "\ufeffuplink:\r\n  routes: [{mqtt: 'a/#', to: 'acme/plant/alarms-{edge}'}]\r\n")
	writeInto(t, h.dir, "whole.yaml", "uplink: {url: 'pulsar://example.com'}\n")

	h.command("fleet add pump-7 -o DIR/join --file DIR/whole.yaml").want(t, exit.Usage, "", "uplink.url")
	h.command("fleet add pump-7 -o DIR/join --file DIR/fleet.yaml").want(t, exit.OK, anything, "")
	h.command("fleet add pump-8 -o DIR/join").want(t, exit.OK, anything, "")

	grants := h.mustCall("GET", "persistent/acme/plant/alarms-pump-8/permissions", "")
	if !strings.Contains(grants, "acme.pump-8.") || strings.Contains(grants, "pump-7") {
		t.Errorf("the grants are %s", grants)
	}
}

// apply sends a file without waiting for answers.
func (h *administeredHub) apply(text, flags string) result {
	h.t.Helper()
	writeInto(h.t, h.dir, "edit.yaml", text)

	return h.command("fleet apply DIR/edit.yaml --wait 0s " + flags)
}

func TestFleetApplyRefusesToHideReadingsFromTheirConsumers(t *testing.T) {
	h := startAdministeredHub(t)
	first := h.add("pump-7").Fleet
	typo := strings.Replace(first, "plant/readings", "plant/reading", 1)

	for text, reason := range map[string]string{
		typo: "do not exist: acme/plant/reading;",
		strings.Replace(first, "plant/readings", "plant/{edge}", 1): "do not exist: acme/plant/pump-7;",
	} {
		h.apply(text, "").want(t, exit.Failure, "", reason)
	}

	h.command("fleet config pump-7").want(t, exit.OK, first, "")
	h.apply(first+"    - {from: alarms, to: acme/plant/alarms}\n", "").want(t, exit.OK,
		"need a consumer: acme/plant/alarms.", "")
	h.apply(typo, "--force --remove").want(t, exit.OK, "need a consumer: acme/plant/reading.", "")
}

func TestFleetConfigPrintsTheAppliedFileUnchanged(t *testing.T) {
	h := startAdministeredHub(t)
	first := h.add("pump-7").Fleet

	for name, text := range map[string]string{
		"Windows line ends":             strings.ReplaceAll(first, "\n", "\r\n"),
		"zero-width non-joiner in name": first + "expect: [{mqtt: home/a\u200cb, every: 5m}]\n",
	} {
		h.apply(text, "").want(t, exit.OK, anything, "")

		if got := h.command("fleet config"); got.code != exit.OK || got.stdout != text {
			t.Errorf("%s: exit %d with %q, want %q", name, got.code, got.stdout, text)
		}
	}
}

func TestGatewayGetsTheEditThatItHasMissedWithoutAToken(t *testing.T) {
	h := startAdministeredHub(t)
	text := h.add("pump-7").Fleet

	for _, verb := range []string{"revoke", "retire"} {
		h.command("fleet "+verb+" pump-7").want(t, exit.OK, anything, "")
		text += "# " + verb + "\n"
		h.apply(text, "").want(t, exit.OK, "to 0 gateways", "")
		h.add("pump-7")

		if edit, err := fleet.ReadEdit(t.Context(), h.dialer(), "persistent://acme/config/pump-7"); edit.YAML != text {
			t.Errorf("after %s, the gateway's last edit is %q: %v", verb, edit.YAML, err)
		}
	}
}

func TestRegisterThatHasMissedAnInvitationKeepsTheRecordsSinceTheRevocation(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")
	h.command("fleet revoke pump-7").want(t, exit.OK, anything, "")
	revoked := h.register()["pump-7"].RevokedAt

	h.command("prepare-cloud gateway acme pump-7 DIR/7", "SERVICE_URL", "").want(t, exit.OK, anything, "SERVICE_URL")
	h.add("pump-8")

	if entry := h.register()["pump-7"]; revoked == 0 || entry.Invited != revoked || entry.RevokedAt != 0 {
		t.Errorf("after a revocation at %d, the entry is %+v", revoked, entry)
	}
}

func TestEditFollowsAGenerationThatARestoredCloudHasForgotten(t *testing.T) {
	h := startAdministeredHub(t)
	text := h.add("pump-7").Fleet
	h.add("pump-8")
	h.add("pump-9")

	// pump-7 has answered an edit from a clock in the year 2100. No clock explains the record of pump-9.
	const future = 4_102_444_800_000
	for name, generation := range map[string]int64{"pump-7": future, "pump-9": math.MaxInt64} {
		record := api.Record{Edge: name, Health: api.HealthOK, Interval: 900, EditGeneration: generation}
		record.AcceptsEdits = true
		h.command("pub acme/status/wayside.status --token-file DIR/admin.token --url "+h.url+
			" --key "+name+" -m "+string(record.Encode())).want(t, exit.OK, anything, "")
	}

	h.apply(text+"# edited\n", "").want(t, exit.Failure, "already answered a newer edit: pump-9\n", anything)

	for _, name := range []string{"all", "pump-7", "pump-8", "pump-9"} {
		edit, err := fleet.ReadEdit(t.Context(), h.dialer(), "persistent://acme/config/"+name)
		if err != nil || edit.Generation != future+1 {
			t.Errorf("the edit for %s has the generation %d: %v", name, edit.Generation, err)
		}
	}
}

func TestRotationKeepsTheNewestTokenOfAnyIssuer(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")

	for _, step := range [][2]string{{"pump-7", "first"}, {"first", "second"}} {
		writeInto(t, h.dir, step[1]+".token", h.command("token create "+step[1]+" --key DIR/token.key").stdout)
		h.command("fleet add pump-7 -o DIR/join --token DIR/"+step[1]+".token").want(t, exit.OK, anything, "")
		h.command("fleet finish-rotation pump-7 --force").want(t, exit.OK, "only the role "+step[1], "")
		h.wantAccess(step[0], false)
	}

	h.add("pump-7")
	h.command("fleet finish-rotation pump-7 --force").want(t, exit.OK, anything, "")
	h.wantAccess("second", false)
	h.wantAccess("pump-7", true)
}

func TestNewGatewayGetsNoCommandsFromASubscriptionThatAnotherHasCreated(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")
	h.mustCall("PUT", "persistent/acme/commands/all/subscription/wayside.pump-8", "")

	send := "pub acme/commands/all --token-file DIR/ops.token --url " + h.url + " -m "
	h.command(send+"old").want(t, exit.OK, anything, "")
	h.add("pump-8")
	h.command(send+"new").want(t, exit.OK, anything, "")

	h.command("sub acme/commands/all -s wayside.pump-8 -n 1 --token-file DIR/pump-8.token --url "+h.url).want(t,
		exit.OK, "new", anything)
}

func TestGatewaysAreAddedAndRevokedInALargeFleet(t *testing.T) {
	skipIfShort(t)
	h := startAdministeredHub(t)
	h.add("pump-7")

	// These are the records that grow with the gateways, and with the revocations.
	revoked := map[string]string{}

	for i := range 300 {
		role := fmt.Sprintf("acme.station-%d.%016x", i, i)
		h.mustCall("POST", fmt.Sprint("namespaces/acme/commands/permissions/subscription/wayside.station-", i),
			`["`+role+`"]`)
		revoked["revoked/"+role+"0"] = fmt.Sprint("station-", i)
	}

	h.mustCall("PUT", "namespaces/acme/status/properties", string(marshal(t, revoked)))

	h.add("pump-8")
	h.wantAccess("pump-8", true)

	h.command("fleet revoke pump-7").want(t, exit.OK, "is revoked", "")
	h.wantAccess("pump-7", false)
	if register := h.register(); len(register) != 302 {
		t.Errorf("the register has %d entries", len(register))
	}
}

func TestRevocationNeedsNoWriteExceptItsOwn(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")

	writeInto(t, h.dir, "outside.token", h.command("token create client --key DIR/token.key").stdout)
	h.command("fleet add pump-8 -o DIR/join --token DIR/outside.token").want(t, exit.OK, anything, "")
	h.wantAccess("outside", true)

	full := h.failing(func(r *http.Request) bool { return r.Method == "PUT" || r.Method == "POST" })
	for name, token := range map[string]string{"pump-7": "pump-7", "pump-8": "outside"} {
		h.command("fleet revoke "+name, "ADMIN_URL", full).want(t, exit.OK, "is revoked", "injected")
		h.wantAccess(token, false)
	}
}

func TestFleetVerbsCanBeRepeatedAfterEachInterruption(t *testing.T) {
	skipIfShort(t)
	h := startAdministeredHub(t)

	// Each run gets one more change through than the last, from the state that the last one has left.
	for _, line := range []string{
		"fleet add pump-7 --forward home/# -o DIR/join", "fleet finish-rotation pump-7 --force", "fleet revoke pump-7",
		"fleet add pump-7 -o DIR/join", "fleet retire pump-7",
	} {
		var left atomic.Int32
		faulty := h.failing(func(r *http.Request) bool { return r.Method != "GET" && left.Add(-1) < 0 })

		for allowed := int32(0); ; allowed++ {
			left.Store(allowed)
			r := h.command(line, "ADMIN_URL", faulty, "PARTITIONS", "1")
			if r.code == exit.OK && allowed > 0 {
				break
			}

			if !strings.Contains(r.stderr, "injected") || allowed == 100 {
				t.Fatalf("%s with %d changes: %+v", line, allowed, r)
			}
		}

		f, _ := joinfile.Decode([]byte(filesIn(h.dir)["join"]))
		writeInto(t, h.dir, "pump-7.token", f.Token)
		h.wantAccess("pump-7", !strings.HasPrefix(line, "fleet re"))
	}

	for _, namespace := range []string{"plant", "status", "commands", "config"} {
		if policies := h.mustCall("GET", "namespaces/acme/"+namespace, ""); strings.Contains(policies, "pump-7") {
			t.Errorf("a record remains: %s", policies)
		}
	}
}

func TestGrantThatTheCloudLosesIsRepeated(t *testing.T) {
	h := startAdministeredHub(t)

	var seen sync.Map
	lossy := h.through(func(_ http.ResponseWriter, r *http.Request) bool {
		_, isRepeat := seen.LoadOrStore(r.Method+r.URL.Path, true)
		return !isRepeat && r.Method != "GET" && strings.Contains(r.URL.Path, "/readings/permissions/")
	})

	h.add("pump-7", "ADMIN_URL", lossy)
	h.wantAccess("pump-7", true)

	h.command("fleet revoke pump-7", "ADMIN_URL", lossy).want(t, exit.OK, "is revoked", "")
	h.wantAccess("pump-7", false)
}

func TestRedirectIsNotTakenForARevocation(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")

	moved := h.through(func(w http.ResponseWriter, r *http.Request) bool {
		http.Redirect(w, r, h.admin+r.URL.RequestURI(), http.StatusMovedPermanently)
		return true
	})
	h.command("fleet revoke pump-7", "ADMIN_URL", moved).want(t, exit.Failure, "", "set ADMIN_URL to that")
}

func TestTokensAreIssuedOnlyWithAKeyThatTheCloudUses(t *testing.T) {
	t.Parallel()
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}

	ec, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	sec1, _ := x509.MarshalECPrivateKey(ec)
	rs, _ := rsa.GenerateKey(rand.Reader, 2048)

	for name, key := range map[string]struct {
		public  any
		private string
	}{
		"openssl ecparam": {
			&ec.PublicKey, encode("EC PARAMETERS", []byte("\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07")) +
				encode("EC PRIVATE KEY", sec1),
		},
		"SEC 1 in DER": {&ec.PublicKey, string(sec1)},
		"PKCS 1":       {&rs.PublicKey, encode("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rs))},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			der, _ := x509.MarshalPKIXPublicKey(key.public)
			private := writeInto(t, dir, "private", key.private)
			h := startAdministeredHub(t, "auth.token.secret_key_file=",
				"auth.token.public_key_file="+writeInto(t, dir, "public", encode("PUBLIC KEY", der)))
			writeInto(t, h.dir, "admin.token", h.command("token create hub-admin --key "+private).stdout)

			// token.key is a valid key, which this cloud does not use.
			for _, verb := range []string{"fleet acme DIR/ops.token", "gateway acme pump-7 DIR/pump-7.token"} {
				before := len(filesIn(h.dir))
				h.command("prepare-cloud "+verb).want(t, exit.Failure, "", "the cloud refuses the tokens of")
				if len(filesIn(h.dir)) != before {
					t.Error("a refused token was written")
				}

				r := h.command("prepare-cloud "+verb, "TOKEN_KEY_FILE", private)
				r.want(t, exit.OK, "acme is ready", "")
				if strings.Contains(r.stdout, "earlier tokens") {
					t.Errorf("the refused token has left a role: %s", r.stdout)
				}
			}

			h.wantAccess("pump-7", true)
		})
	}
}

func TestHubAdoptsAFleetWithoutARegister(t *testing.T) {
	h := startAdministeredHub(t)
	for _, verb := range []string{
		"fleet acme DIR/ops.token", "gateway acme pump-7 DIR/7", "gateway acme pump-8 DIR/8", "revoke acme pump-8",
	} {
		h.command("prepare-cloud "+verb).want(t, exit.OK, anything, "")
	}

	// A hub's own reader can create the register again, so a plain broker deletes it.
	h.stop()
	h.testBroker = serve(t, h.dir+"/data")
	h.mustCall("DELETE", "persistent/acme/status/wayside.gateways?force=true", "")
	h.mustCall("DELETE", "namespaces/acme/commands/autoTopicCreation", "")
	h.stop()
	h.testBroker = serve(t, h.dir+"/data", h.args...)

	h.command("pub acme/commands/pump-77 -m on --token-file DIR/ops.token --url "+h.url).want(t,
		exit.Failure, "", "TopicNotFound")
	if register := h.register(); len(register) != 2 || register["pump-7"].Tokens != 1 || !register["pump-8"].Revoked() {
		t.Errorf("the register is %+v", register)
	}
}

func TestPrepareCloudFleetRegistersTheGatewaysOfAFleetWithoutARegister(t *testing.T) {
	h := startAdministeredHub(t)
	for _, verb := range []string{
		"fleet acme", "gateway acme pump-7 DIR/7", "gateway acme pump-8 DIR/8", "revoke acme pump-8",
	} {
		h.command("prepare-cloud "+verb).want(t, exit.OK, anything, "")
	}

	h.mustCall("DELETE", "persistent/acme/status/wayside.gateways?force=true", "")
	h.command("prepare-cloud fleet acme", "SERVICE_URL", "").want(t, exit.OK, anything, "SERVICE_URL")
	h.command("prepare-cloud fleet acme").want(t, exit.OK, anything, "")

	if register := h.register(); len(register) != 2 || register["pump-7"].Tokens != 1 || !register["pump-8"].Revoked() {
		t.Errorf("the register is %+v", register)
	}
}

func TestAdministratorsFileIsReadAsItWasSaved(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")

	text := fmt.Sprintf("# the hub\nexport ADMIN_URL=%s SERVICE_URL=%s\nADMIN_TOKEN_FILE=%q\nTOKEN_KEY_FILE='%s'\n",
		h.admin, h.url, h.dir+"/admin.token", h.dir+"/token.key")
	for _, saved := range cmdtest.SavedForms(text) {
		// The file that the command line names replaces the exported cloud.
		writeInto(t, h.dir, "saved.env", string(saved))
		h.command("fleet revoke pump-7 --cloud DIR/saved.env", "ADMIN_URL", "http://"+unusedAddress(t)).want(t,
			exit.OK, "is revoked", "")
	}

	writeInto(t, h.dir, "saved.env", "ADMIN_URL=$misspelled\n")
	h.command("fleet revoke pump-7 --cloud DIR/saved.env").want(t, exit.Failure, "", "saved.env: line 1")
}
