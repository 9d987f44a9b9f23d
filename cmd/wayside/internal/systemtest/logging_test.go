package systemtest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/wire/pulsarpb"
)

// logLines returns the log lines of a level that contain all the given texts.
func (p *process) logLines(level string, texts ...string) (found []map[string]any) {
lines:
	for line := range strings.Lines(p.stderr()) {
		var l map[string]any
		if json.Unmarshal([]byte(line), &l) != nil || l["level"] != level {
			continue
		}

		for _, text := range texts {
			if !strings.Contains(line, text) {
				continue lines
			}
		}

		found = append(found, l)
	}

	return found
}

func TestRefusalsAreLoggedOnceWithIdentityObjectAndCause(t *testing.T) {
	t.Parallel()
	b := serveWithAuth(t, setFlags("log.level=debug")...)
	const topic = "persistent://public/default/t"
	root, _ := b.dial("root")
	other, _ := b.dial("other")
	id := uint64(0)
	next := func() *uint64 { id++; return proto.Uint64(id) }
	subscribe := func(kind pulsarpb.CommandSubscribe_SubType) proto.Message {
		return &pulsarpb.CommandSubscribe{
			Topic:        proto.String(topic),
			Subscription: proto.String("only-one"),
			SubType:      &kind,
			ConsumerId:   next(),
			RequestId:    next(),
		}
	}
	produce := func(topic string) proto.Message {
		return &pulsarpb.CommandProducer{
			Topic:        &topic,
			ProducerName: proto.String("meter"),
			ProducerId:   next(),
			RequestId:    next(),
		}
	}
	b.roundTrip(root, subscribe(pulsarpb.CommandSubscribe_Shared))
	b.roundTrip(root, &pulsarpb.CommandProducer{
		Topic:              proto.String(topic),
		ProducerAccessMode: pulsarpb.ProducerAccessMode_Exclusive.Enum(),
		ProducerId:         next(),
		RequestId:          next(),
	})

	for range 3 {
		b.roundTrip(root, subscribe(pulsarpb.CommandSubscribe_Exclusive))
		b.roundTrip(root, produce(topic))
		b.roundTrip(other, produce(topic))
		b.roundTrip(other, produce(topic+"-second"))
		b.roundTrip(root, &pulsarpb.CommandLookupTopic{
			Topic:     proto.String("persistent://public/nowhere/t"),
			RequestId: next(),
		})
		b.roundTrip(root, &pulsarpb.CommandPartitionedTopicMetadata{
			Topic:     proto.String("persistent://public/elsewhere/t"),
			RequestId: next(),
		})
		b.request("other", "DELETE /admin/v2/persistent/public/default/t")
		b.request("wrong", "GET /admin/v2/tenants")
		b.request("root", "DELETE /admin/v2/namespaces/public/default")
	}

	for i := range 200 {
		b.roundTrip(other, &pulsarpb.CommandLookupTopic{
			Topic:     proto.String(fmt.Sprint("persistent://public/default/flood-", i)),
			RequestId: next(),
		})
	}

	b.stop()

	for _, want := range [][]string{
		{`"role":"root"`, topic, "only-one", "ConsumerBusy"},
		{`"role":"root"`, topic, "meter", "ProducerBusy"},
		{`"role":"other"`, topic + `"`, "not authorized"},
		{`"role":"other"`, topic + "-second", "not authorized"},
		{`"role":"root"`, "public/nowhere/t", "namespace not found"},
		{`"role":"root"`, "public/elsewhere/t", "namespace not found"},
		{`"role":"other"`, "DELETE", "/persistent/public/default/t", "403"},
		{"/admin/v2/tenants", "authentication failed"},
		{`"role":"root"`, "DELETE", "/namespaces/public/default", "409"},
	} {
		if got := b.logLines("WARN", append(want, "127.0.0.1:")...); len(got) != 1 {
			t.Errorf("%d warnings with %q, want 1", len(got), want)
		}
	}

	if n := len(b.logLines("WARN", "flood-")); n == 0 || n > 10 {
		t.Errorf("%d warnings for 200 refused lookups, want 1 to 10", n)
	}

	for _, message := range []string{"client connected", "producer created", "consumer subscribed"} {
		if len(b.logLines("DEBUG", message, `"role":"root"`)) != 1 {
			t.Errorf("want one DEBUG line %q", message)
		}
	}
}

func TestOutageAndRecoveryAreLoggedOnce(t *testing.T) {
	t.Parallel()
	address := unusedAddress(t)
	b := serve(t, t.TempDir(), setFlags("uplink.url=pulsar://"+address, "uplink.routes=[{from: t-*}]")...)
	for _, topic := range []string{"t-1", "t-2", "t-3"} {
		run(t, "", "produce", topic, "-m", "x", "-n", "2", "--url", b.url).want(t, exit.OK, anything, "")
	}

	cmdtest.Eventually(t, "a warning", func() bool { return len(b.logLines("WARN", address)) > 0 })
	serve(t, t.TempDir(), "--listen", address)
	cmdtest.Eventually(t, "the recovery is logged", func() bool {
		run(t, "", "reload", "--admin", b.admin)
		return len(b.logLines("INFO", "uplink recovered")) > 0
	})
	b.stop()
	if warnings := b.logLines("WARN", address); len(warnings) != 1 {
		t.Errorf("warnings: %v, want one", warnings)
	}

	l := b.logLines("INFO", "uplink recovered")
	if len(l) != 1 || l[0]["duration"] == nil || l[0]["backlog"] == nil || l[0]["peak_backlog"] == 0.0 {
		t.Errorf("recovery lines: %v, want one with duration and backlog", l)
	}
}
