package mqtt

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"wayside/scripts/e2e/harness"
)

// The user and the bridge are those of the guide, with another address and the generated password.
func TestBuiltMigrationGuideCopiesRetainedMessages(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../../docs/guides/mqtt-migration.md")
	harness.Must(t, err)
	addUser := regexp.MustCompile(`sudo wayside (users add .*)`).FindSubmatch(guide)
	recipe := regexp.MustCompile("(?s)```text\n(connection .*?)```").FindSubmatch(guide)
	if addUser == nil || recipe == nil {
		t.Fatal("the guide has no recipe")
	}

	old := startBroker(t, mosquitto, settings{})
	var messages []message

	for i := range 1200 { // more than Mosquitto queues for a bridge
		messages = append(messages, retained(fmt.Sprint("state/", i), fmt.Sprint(i), 1))
	}

	old.publishAll(messages)

	target := startBroker(t, wayside, settings{auth: true})
	target.write("users.yaml",
		fmt.Sprintf("auth: {enabled: true, basic: {htpasswd_file: %q}}\n", target.path("passwd")))
	args := append(strings.Fields(strings.ReplaceAll(string(addUser[1]), "'", "")),
		"-c", target.path("users.yaml"), "--json")
	output, err := command(harness.Env(t, "WAYSIDE_BINARY"), args...).CombinedOutput()
	password := regexp.MustCompile(`"password": *"(\w+)"`).FindSubmatch(output)
	if err != nil || password == nil {
		t.Fatalf("wayside %s: %v: %s", args, err, output)
	}

	target.reload()
	watcher := target.subscribe("watcher", "state/#")
	old.extra = []string{
		strings.NewReplacer("127.0.0.1:11883", target.addr, "PASSWORD", string(password[1])).Replace(string(recipe[1])),
	}
	old.restart(syscall.SIGTERM)
	watcher.take(len(messages))

	old.stop(syscall.SIGTERM)
	target.restart(syscall.SIGTERM)

	for i := range messages {
		messages[i].QoS = 0
	}

	want(t, "retained in Wayside",
		sorted(target.subscribe("late", "state/#").take(len(messages))...), sorted(messages...))
}
