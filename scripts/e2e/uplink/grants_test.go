package uplink

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// preparedTenant is a tenant of configs/prepare-cloud with the gateways pump-7 and pump-8.
type preparedTenant struct {
	t     *testing.T
	cloud *harness.Pulsar
	name  string
	dir   string // holds the tokens, and the binary under the name wayside
}

func newPreparedTenant(t *testing.T) *preparedTenant {
	p := &preparedTenant{
		t:     t,
		cloud: harness.FindPulsar(t),
		name:  fmt.Sprint("grants-", time.Now().UnixNano()),
		dir:   t.TempDir(),
	}
	harness.Must(t, os.Symlink(harness.Env(t, "WAYSIDE_BINARY"), filepath.Join(p.dir, "wayside")))

	p.prepare("", "fleet", p.name, p.token("ops"))

	// The script must remove a grant on the whole namespace.
	p.cloud.Request(t, http.MethodPost, "/admin/v2/namespaces/"+p.name+"/commands/permissions/pump-8", `["consume"]`)

	for _, gateway := range []string{"pump-7", "pump-8"} {
		p.prepare("", "gateway", p.name, gateway, p.token(gateway))
	}

	return p
}

func (p *preparedTenant) token(role string) string { return filepath.Join(p.dir, role+".token") }

// prepare runs the script. An empty gatewayRole selects the default.
func (p *preparedTenant) prepare(gatewayRole string, args ...string) {
	p.t.Helper()

	if out, err := p.tryPrepare(gatewayRole, args...); err != nil {
		p.t.Fatalf("prepare-cloud %s: %v: %s", args[0], err, out)
	}
}

func (p *preparedTenant) tryPrepare(gatewayRole string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(p.t.Context(), "../../../configs/prepare-cloud", args...)
	cmd.Env = append(os.Environ(),
		"PATH="+p.dir+":"+os.Getenv("PATH"),
		"ADMIN_URL="+p.cloud.AdminURL,
		"SERVICE_URL="+p.cloud.URL,
		"TOKEN_KEY_FILE="+harness.Env(p.t, "WAYSIDE_PULSAR_KEYS")+"/secret",
		"GATEWAY_ROLE="+gatewayRole,
		"PARTITIONS=1",
	)

	return cmd.CombinedOutput()
}

// runAs runs a command of wayside on a topic of the tenant.
func (p *preparedTenant) runAs(role, command, topic string, args ...string) harness.Result {
	common := []string{
		command, "persistent://" + p.name + "/" + topic, "--url", p.cloud.URL, "--token-file", p.token(role),
	}

	return harness.Run(p.t, slices.Concat(common, args)...)
}

func (p *preparedTenant) wantRefused(role, command, topic string, args ...string) {
	p.t.Helper()

	r := p.runAs(role, command, topic, append(args, "-n", "1")...)
	if r.Code == harness.ExitOK || !strings.Contains(strings.ToLower(r.Stderr), "authoriz") {
		p.t.Fatalf("%s is not refused %s %s %q: %+v", role, command, topic, args, r)
	}
}

func (p *preparedTenant) sendCommand(topic string, args ...string) {
	p.t.Helper()
	p.runAs("ops", "pub", "commands/"+topic, append(args, "--key", "cmnd/relay")...).Want(p.t,
		harness.ExitOK, harness.Any, "")
}

// startGateway starts pump-7 with a downlink from one of its command topics.
func (p *preparedTenant) startGateway(topic string) *backedUpGateway {
	const settings = `uplink:
  url: %q
  auth: {token_file: %q}
  status: {to: %[3]s/status/wayside.status}
  routes: [{mqtt: "tele/#", to: %[3]s/plant/readings}]
  downlinks: [{from: %[3]s/commands/%[4]s, to: commands}]`

	return newBackedUpGateway(p.t, p.t.TempDir(), fmt.Sprintf(settings, p.cloud.URL, p.token("pump-7"), p.name, topic))
}

func TestCloudGrantsKeepCommandsForTheirGateway(t *testing.T) {
	t.Parallel()
	p := newPreparedTenant(t)

	for _, topic := range []string{"pump-7", "all"} {
		p.sendCommand(topic, "before the first start")
		p.wantRefused("pump-8", "sub", "commands/"+topic, "-s", "wayside.pump-7", "--from", "earliest")
		p.wantRefused("pump-8", "pub", "commands/"+topic, "forged")

		g := p.startGateway(topic)
		g.awaitStored(1)
		g.backUp()
		p.sendCommand(topic, "retained", "--retain")
		g.awaitStored(2)
		g.Stop()

		// The downlink needs one reader to recognize the cluster, and one to fetch the retained command.
		g.restore("--force").Want(t, harness.ExitOK, harness.Any, "")
		g.Broker = harness.StartBroker(t, g.data, "-c", g.config, "--set", "uplink.url="+p.cloud.URL+"/")
		g.WaitLog("downlink has fetched the retained commands")
		wantTexts(t, g.URL, "commands", []string{"before the first start", "retained"})
		g.Stop()
	}

	p.wantRefused("pump-8", "sub", "commands/pump-7", "-s", "wayside.pump-8", "--from", "earliest")
}

func TestCloudGrantsEndWhenAGatewayIsRevokedOrRetired(t *testing.T) {
	t.Parallel()
	p := newPreparedTenant(t)
	isListed := func() bool {
		return strings.Contains(p.runAs("ops", "fleet", "status/wayside.status").Stdout, "pump-7")
	}

	g := p.startGateway("pump-7")
	g.publish("tele/boiler", "1")
	wantTexts(t, p.cloud.URL, p.name+"/plant/readings-partition-0", []string{"1"})
	g.awaitStored(0)
	harness.Eventually(t, "a status record", isListed)

	// Open connections lose their permissions too.
	p.prepare("", "revoke", p.name, "pump-7")
	harness.Eventually(t, "the end of the downlink and the producer", func() bool {
		stats := p.cloud.Request(t, http.MethodGet,
			"/admin/v2/persistent/"+p.name+"/plant/readings-partition-0/stats", "")
		return strings.Contains(stats, `"publishers":[]`) && g.UplinkStatus().Downlinks[0].State != api.Connected
	})
	g.Kill()

	p.sendCommand("pump-7", "kept")
	p.sendCommand("all", "kept")
	p.wantRefused("pump-8", "sub", "commands/all", "-s", "wayside.pump-7")

	// A replacement gets the waiting commands, and the former token stays refused.
	p.prepare("replacement", "gateway", p.name, "pump-7", p.token("replacement"))
	p.prepare("", "device", p.name, "pump-7") // the former name of the command

	for _, topic := range []string{"commands/pump-7", "commands/all"} {
		p.wantRefused("pump-7", "sub", topic, "-s", "other", "--from", "earliest")
		p.runAs("replacement", "sub", topic, "-s", "wayside.pump-7", "-n", "1").Want(t,
			harness.ExitOK, "kept", harness.Any)
	}

	p.wantRefused("pump-7", "pub", "plant/readings", "2")
	p.wantRefused("pump-7", "pub", "status/wayside.status", "{}")

	for range 2 {
		p.prepare("", "retire", p.name, "pump-7")
	}

	p.wantRefused("replacement", "pub", "plant/readings", "2")
	if isListed() {
		t.Error("wayside fleet lists the retired gateway")
	}

	for _, path := range []string{
		"namespaces/%s/commands", "persistent/%s/commands", "persistent/%s/commands/all/subscriptions",
	} {
		left := p.cloud.Request(t, http.MethodGet, "/admin/v2/"+fmt.Sprintf(path, p.name), "")
		if strings.Contains(left, "pump-7") || !strings.Contains(left, "pump-8") {
			t.Errorf("want only pump-8 in %s", left)
		}
	}

	p.runAs("ops", "pub", "status/wayside.status", "--key", "pump-8", "-m", "").Want(t,
		harness.ExitOK, "1 confirmed", "")
}

func TestCloudGrantsOnWholeNamespacesCanBeRevokedTwice(t *testing.T) {
	t.Parallel()
	p := newPreparedTenant(t)

	p.cloud.Request(t, http.MethodPost, "/admin/v2/namespaces/"+p.name+"/plant/permissions/pump-9", `["produce"]`)
	p.cloud.Request(t, http.MethodPost, "/admin/v2/namespaces/"+p.name+"/commands/permissions/pump-9", `["consume"]`)

	for range 2 {
		p.prepare("", "revoke", p.name, "pump-9")
	}

	p.sendCommand("all", "kept")
	p.wantRefused("pump-8", "sub", "commands/all", "-s", "wayside.pump-9", "--from", "earliest")
}

func TestCloudGrantsGiveARoleToOnlyOneGateway(t *testing.T) {
	t.Parallel()
	p := newPreparedTenant(t)

	out, err := p.tryPrepare("pump-7", "gateway", p.name, "pump-9")
	if err == nil || !strings.Contains(string(out), "another gateway has the role") {
		t.Fatalf("a second gateway with the role pump-7: %v: %s", err, out)
	}
}
