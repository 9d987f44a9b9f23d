//go:build !lean

package systemtest

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// hubConfigAt returns the file of a hub with the given listeners. Its data directory has no socket.
func hubConfigAt(t *testing.T, pulsar, admin string) string {
	t.Helper()
	dir, _ := initHub(t)
	if err := os.MkdirAll(dir+"/wayside.d", 0o755); err != nil {
		t.Fatal(err)
	}

	writeInto(t, dir, "wayside.d/test.yaml",
		fmt.Sprintf("listen: {pulsar: %q, admin: %q}\nstorage: {path: %q}\n", pulsar, admin, dir+"/data"))

	return dir + "/wayside.yaml"
}

func TestFleetCommandsAdviseToStartAStoppedHub(t *testing.T) {
	t.Parallel()
	const advice = "sudo systemctl start wayside"

	admin := unusedAddress(t)
	run(t, "", "fleet", "-c", hubConfigAt(t, unusedAddress(t), admin)).want(t, exit.Unreachable, "", advice)
	runWithEnv(t, cmdtest.Env("ADMIN_URL", admin), "", "fleet", "add", "pump-7").want(t, exit.Failure, "", advice)
}

func TestFleetOnAHubAdvisesSudoToAUserWithoutCredentials(t *testing.T) {
	h := startAdministeredHub(t)
	file := hubConfigAt(t, strings.TrimPrefix(h.url, "pulsar://"), strings.TrimPrefix(h.admin, "http://"))
	run(t, "", "fleet", "-c", file).want(t, exit.Failure, "", "on a hub, run this command with sudo")
}

func TestFleetWithOnlyInvitedGatewaysAdvisesToJoin(t *testing.T) {
	h := startAdministeredHub(t)
	h.add("pump-7")
	run(t, "", "fleet", "--url", h.url, "--token-file", h.dir+"/admin.token", "acme/status/wayside.status").want(t,
		exit.Failure, "invited", "run wayside join on each invited gateway")
}
