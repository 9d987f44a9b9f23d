package system

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

const configsDir = "../../../configs/"

// imagerUserData has keys that Raspberry Pi Imager writes. They must still take effect.
const imagerUserData = `#cloud-config
hostname: gateway
manage_etc_hosts: true
runcmd:
  - [touch, /var/lib/imager-ran]
`

// configs/user-data sets up a gateway under real cloud-init, while the clock is wrong and the cloud is unreachable.
// The cloud is that of scripts/dev/cloud, which requires a token.
func TestCloudInit(t *testing.T) {
	harness.Env(t, "WAYSIDE_CLOUD_CA")
	serveNTP(t)
	runOnHost(t, configsDir+"prepare-cloud", "fleet", "acme")

	t.Run("imager", func(t *testing.T) {
		t.Parallel()
		testSetupRunsOnce(t)
	})
	t.Run("power-cuts", func(t *testing.T) {
		t.Parallel()
		testSetupSurvivesPowerCuts(t)
	})
}

func testSetupRunsOnce(t *testing.T) {
	c := newCard(t, "pump-8", imagerUserData, "instance-id: imager-1\n")
	c.kernelArgs = []string{"ds=nocloud;i=imager-1"}
	c.boot()
	c.awaitSetup(t)
	c.run(t, "test -e /var/lib/imager-ran; cloud-init schema --config-file /boot/firmware/user-data")

	// A power cut just before the end of the setup leaves a token that is overwritten, but not yet deleted.
	c.run(t, "echo '# An edit.' >>"+configFile+`; sha256sum /etc/wayside/* >/var/lib/sums
		echo overwritten >/boot/firmware/cloud.token; sync`)
	c.kill()
	c.boot()
	c.awaitSetup(t)
	c.run(t, "sha256sum --check /var/lib/sums")

	c.checkForwarding(t)
}

func testSetupSurvivesPowerCuts(t *testing.T) {
	c := newCard(t, "pump-9", "", "dsmode: local\n")

	// The first line is from dpkg. The second is from wayside init, when the configuration has no route yet.
	for _, line := range []string{"Unpacking wayside", "the cloud test failed"} {
		c.boot()
		c.awaitConsole(cloudInitFinished)
		c.awaitConsole(line)
		c.kill()
	}

	c.boot()
	c.awaitSetup(t)
	c.checkForwarding(t)
}

// A card is a machine without Wayside, whose boot partition has the files that the guide tells a user to copy.
type card struct {
	*machine
	name  string
	token string
}

// newCard appends the example to userData, with the line endings of a Windows editor.
func newCard(t *testing.T, name, userData, metaData string) *card {
	dir := t.TempDir()
	runOnHost(t, configsDir+"prepare-cloud", "gateway", "acme", name, dir+"/cloud.token")
	token, err := os.ReadFile(dir + "/cloud.token")
	harness.Must(t, err)

	example, err := os.ReadFile(configsDir + "user-data")
	harness.Must(t, err)
	edit := strings.NewReplacer("name=pump-7", "name="+name, "pulsar.example.com:6651", "localhost:16651", "\n", "\r\n")
	harness.Must(t, os.WriteFile(dir+"/user-data", []byte(edit.Replace(userData+string(example))), 0o600))
	harness.Must(t, os.WriteFile(dir+"/meta-data", []byte(metaData), 0o600))

	files, err := filepath.Glob(harness.Env(t, "WAYSIDE_DIST") + "/*.deb")
	harness.Must(t, err)
	files = append(files, dir+"/user-data", dir+"/meta-data", dir+"/cloud.token", harness.Env(t, "WAYSIDE_CLOUD_CA"))

	m := newMachine(t, "card.img", "")
	for _, file := range files {
		runOnHost(t, "mcopy", "-i", m.dir+"/card.img@@4096M", file, "::")
	}

	return &card{machine: m, name: name, token: string(bytes.TrimSpace(token))}
}

// awaitSetup waits until the example's script has ended, and checks that it has exposed no secret.
func (c *card) awaitSetup(t *testing.T) {
	t.Helper()
	c.awaitConsole(cloudInitFinished)
	c.awaitConsole("The gateway " + c.name + " is set up.")
	c.awaitService()

	if log := c.console(); strings.Contains(log, "Password:") || strings.Contains(log, c.token) {
		t.Error("the log has the administrator's password or the token")
	}

	c.run(t, `test ! -e /boot/firmware/cloud.token
		if runuser -u nobody cat /etc/wayside/cloud.token; then exit 1; fi`)

	copies := c.run(t, "grep -rlF -f /etc/wayside/cloud.token /dev/nvme0n1p2 /etc/wayside /var/lib/cloud /var/log")
	if copies != "/etc/wayside/cloud.token" {
		t.Errorf("these files have the token:\n%s", copies)
	}
}

// checkForwarding publishes a reading, connects the gateway, and expects the reading in the cloud under its name.
func (c *card) checkForwarding(t *testing.T) {
	t.Helper()
	options := harness.ClientOptions(harness.Env(t, "SERVICE_URL"))
	options.Authentication = pulsar.NewAuthenticationTokenFromFile(harness.Env(t, "ADMIN_TOKEN_FILE"))
	cloud, err := pulsar.NewClient(options)
	harness.Must(t, err)
	defer cloud.Close()

	consumer, err := cloud.Subscribe(pulsar.ConsumerOptions{Topic: "acme/plant/readings", SubscriptionName: c.name})
	harness.Must(t, err)

	reading := readingPrefix + c.name
	password := find(t, ` -P '?(\w+)`, c.run(t, "wayside users passwd admin >/dev/null; wayside users add boiler"))
	harness.Must(t, c.publishWithTLS(c.run(t, "cat /etc/wayside/ca.crt"), password, "home/boiler", reading))

	// The cloud's certificate is for localhost, so the guest relays that port to the host.
	c.run(t, "systemd-run busybox nc -ll -p 16651 -e /usr/bin/busybox nc 10.0.2.2 16651")
	c.synchronizeClock(t)

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	for {
		m, err := consumer.Receive(ctx)
		harness.Must(t, err)
		if string(m.Payload()) != reading {
			continue // from the other gateway
		}

		if got := m.Properties()["wayside.edge"]; got != c.name {
			t.Errorf("the reading is from the gateway %q, want %q", got, c.name)
		}

		t.Log(c.run(t, "wayside status || true"))

		return
	}
}
