package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// Routes, downlinks, status records and doctor all name the cause of a refusal, and other topics go on.
func TestClusterAnswersPassTheProxy(t *testing.T) {
	c := findCluster(t)
	open := c.newNamespace()
	manual := c.newNamespace()
	c.admin(http.MethodPost, "namespaces/"+manual+"/autoTopicCreation", `{"allowAutoTopicCreation": false}`)
	forbidden := c.newNamespace()
	c.admin(http.MethodDelete, "namespaces/"+forbidden+"/permissions/gateway", "")

	// The cloud reports a missing namespace only to a superuser.
	superuser := "uplink.auth.token_file=" + harness.TempFile(t, []byte(c.run("token", "admin")))

	for _, refusal := range []struct{ name, namespace, token, cause string }{
		{"missing-topic", manual, c.tokenSetting(), "does not exist in the cloud"},
		{"missing-namespace", "public/missing", superuser, "does not exist in the cloud"},
		{"missing-permission", forbidden, c.tokenSetting(), "does not allow"},
	} {
		t.Run(refusal.name, func(t *testing.T) {
			otherTopic := open + "/" + refusal.name
			mqttAddress := harness.FreeAddr()
			settings := harness.Set(
				"edge.id=site", "listen.mqtt="+mqttAddress, "uplink.url=pulsar://"+c.proxy, refusal.token,
				fmt.Sprintf(
					`uplink.routes=[{from: meter, to: %s/meter}, {mqtt: "sensors/#", to: %[1]s/sensors}, {from: other, to: %s}]`,
					refusal.namespace, otherTopic),
				fmt.Sprintf(`uplink.downlinks=[{from: %s/commands, to: commands}]`, refusal.namespace),
				"uplink.status.to="+refusal.namespace+"/wayside.status", "uplink.status.every=5s",
			)

			doctor := []string{"doctor", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data", t.TempDir()}
			out := harness.Run(t, append(doctor, settings...)...).Stdout
			if harness.FindLine(out, "BAD", refusal.cause) == "" {
				t.Errorf("doctor does not say %q:\n%s", refusal.cause, out)
			}

			b := harness.StartBroker(t, t.TempDir(), settings...)
			meter := startPulsarSender(t, b.Client(), "meter")
			sensor := startMQTTSender(t, mqttAddress, "sensors/boiler")
			awaitReport(t, b, "the refusals", func(r *report) bool { return r.refusesAll(refusal.cause) })
			meter.stop()
			sensor.stop()

			other := startPulsarSender(t, b.Client(), "other")
			awaitReport(t, b, "the other topic", func(r *report) bool { return r.Uplink.Sent >= 5 })
			other.stop()
			wantNumbers(t, c.client, otherTopic, other.acknowledged.Load())

			if refusal.namespace != manual {
				return
			}

			for _, topic := range []string{"meter", "sensors", "commands", "wayside.status"} {
				c.brokers["broker1"].Request(t, http.MethodPut, "/admin/v2/persistent/"+manual+"/"+topic, "")
			}

			awaitReport(t, b, "good health", func(r *report) bool { return len(r.linkProblems()) == 0 })
			wantNumbers(t, c.client, manual+"/meter", meter.acknowledged.Load())
			wantNumbers(t, c.client, manual+"/sensors", sensor.acknowledged.Load())
		})
	}
}

// refusesAll reports whether two routes, the downlink and the status records are refused, and health names only that
// cause.
func (r *report) refusesAll(cause string) bool {
	routes := 0
	for _, topic := range r.Uplink.Topics {
		if topic.State == api.Refused {
			routes++
		}
	}

	refused := routes == 2 && r.Uplink.Downlinks[0].State == api.Refused &&
		strings.Contains(r.Uplink.Records.Error, cause)

	problems := r.linkProblems()
	hasOtherCause := func(p problem) bool { return !strings.Contains(p.Message, cause) }

	return refused && len(problems) > 0 && !slices.ContainsFunc(problems, hasOtherCause)
}
