package uplink

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"wayside/scripts/e2e/harness"
)

// The Java client's AUTO_CONSUME reads the fields of readings that were published over MQTT. Meanwhile the schema
// file becomes invalid, incompatible and missing, and no reading is lost or arrives without a schema.
func TestCloudSchemaFileGivesMQTTReadingsFields(t *testing.T) {
	t.Parallel()
	const celsius, room = `{"name": "celsius", "type": "double"}`,
		`{"name": "room", "type": ["null", "string"], "default": null}`
	cloud := harness.FindPulsar(t)
	topic := fmt.Sprint("typed-", time.Now().UnixMilli())
	cloud.Request(t, "PUT", "/admin/v2/persistent/public/default/"+topic+"/subscription/typed", "")
	dir := t.TempDir()
	file := filepath.Join(t.TempDir(), "reading.avsc")
	address := harness.FreeAddr()
	setFields := func(fields string) {
		harness.Must(t,
			os.WriteFile(file, []byte(`{"type": "record", "name": "Reading", "fields": [`+fields+"]}"), 0o600))
	}
	config := harness.TempFile(t, fmt.Appendf(nil,
		"listen: {mqtt: %q}\nuplink:\n  url: %s\n  routes:\n    - mqtt: tele/#\n      to: %s\n      schema_file: %s\n",
		address, cloud.URL, topic, file))
	setFields(celsius)
	b := harness.StartBroker(t, dir, "-c", config)
	run := func(args ...string) harness.Result { return harness.Run(t, append(args, "--admin", b.AdminURL)...) }
	publish := func(payloads ...string) {
		c := paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + address))
		defer c.Disconnect(100)

		await := func(token paho.Token) { token.Wait(); harness.Must(t, token.Error()) }
		await(c.Connect())

		for _, payload := range payloads {
			await(c.Publish("tele/boiler", 1, true, payload))
		}
	}
	drain := func() { run("uplink", "wait", "--timeout", "1m").Want(t, 0, "backlog is empty", "") }
	awaitProblem := func(code, text string) {
		harness.Eventually(t, code, func() bool {
			_, status, _ := b.Do("GET", harness.StatusPath, "")
			return strings.Contains(status, code) && strings.Contains(status, text)
		})
	}
	publish(`{"celsius": 21.5}`, "offline", "")
	drain()
	run("uplink", "dlq", "list").Want(t, 0, "its payload is not valid JSON", "")

	setFields(`{"name": "celsius" "type"}`)
	problem := config + ":7:20: uplink.routes[0].schema_file: " + file + ": invalid JSON at line 1, column 69"
	harness.Run(t, "config", "check", "-c", config, "--data", t.TempDir()).Want(t, 2, "", problem)
	if r := run("reload"); r.Code == 0 || !strings.Contains(r.Stderr, problem) {
		t.Errorf("the reload of an invalid schema returned %+v", r)
	}

	setFields(`{"name": "celsius", "type": "boolean"}`)
	run("reload").Want(t, 0, "changed the schema in "+file, "")
	publish(`{"celsius": 22.5, "room": "cellar"}`)
	awaitProblem("uplink_refused", "the cloud refuses the schema in "+file)
	setFields(celsius + "," + room)
	run("reload").Want(t, 0, "changed the schema in "+file, "")
	drain()

	b.Stop()
	harness.Must(t, os.Rename(file, file+".away"))
	b = harness.StartBroker(t, dir, "-c", config)
	publish(`{"celsius": 23.5, "room": "attic"}`)
	awaitProblem("uplink_stalled", file)
	harness.Must(t, os.Rename(file+".away", file))
	run("reload").Want(t, 0, "changed the schema in "+file, "")
	drain()

	java := exec.CommandContext(t.Context(), "java", "-Xmx256m", "-XX:TieredStopAtLevel=1",
		"-cp", filepath.Join(harness.Env(t, "WAYSIDE_JAVA_CLIENT"), "jars", "*"), "testdata/schema/ReadFields.java",
		cloud.URL, topic, "4")
	out, err := java.CombinedOutput()
	const want = "tele/boiler celsius=21.5\ntele/boiler null\ntele/boiler celsius=22.5 room=cellar\ntele/boiler celsius=23.5 room=attic\n"
	if err != nil || !strings.Contains(string(out), want) {
		t.Errorf("the Java client printed:\n%s\nwant:\n%s(%v)", out, want, err)
	}
}
