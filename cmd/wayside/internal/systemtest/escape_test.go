package systemtest

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/command/messages"
	"wayside/cmd/wayside/internal/exit"
)

// hostile has an escape sequence, a bell, DEL, an 8-bit CSI, a right-to-left override and a forged line.
const hostile = "\x1b[2J\a\x7f\u009b31m\u202e\r\nforged"

func wantEscaped(t *testing.T, what, text string) {
	t.Helper()
	if i := strings.IndexFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsGraphic(r) }); i >= 0 {
		t.Errorf("%s has a raw control character: %q", what, text[i:min(i+40, len(text))])
	}

	if strings.Contains(text, "\nforged") {
		t.Errorf("%s has a forged line:\n%s", what, text)
	}

	if !strings.Contains(text, "[2J") {
		t.Errorf("%s does not show the name:\n%s", what, text)
	}
}

func TestUntrustedTextIsEscaped(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	topic := "t" + hostile
	b := serve(t, dir,
		setFlags("log.level=debug", "uplink.url=pulsar://"+unusedAddress(t), `uplink.routes=[{from: "*"}]`)...)
	c := b.client()
	consumer := newConsumer(t, c, topic, "s"+hostile)
	p := newProducer(t, c, pulsar.ProducerOptions{Topic: topic, Name: "p" + hostile})
	_, err := p.Send(t.Context(), &pulsar.ProducerMessage{
		Payload:    []byte(hostile),
		Properties: map[string]string{hostile: hostile},
	})
	if err != nil {
		t.Fatal(err)
	}

	b.wantHealth("uplink_offline")

	for _, args := range [][]string{
		{"status", "--admin", b.admin},
		{"status", "--all", "--admin", b.admin},
		{"status", "--json", "--admin", b.admin},
		{"consume", topic, "-s", "s" + hostile, "--url", b.url}, // refused: the subscription is exclusive
		{"consume", topic, "--from", "earliest", "-n", "1", "--json", "--url", b.url},
	} {
		res := run(t, "", args...)
		wantEscaped(t, strings.Join(args[:2], " "), res.stdout+res.stderr)
	}

	var m messages.JSON
	res := run(t, "", "consume", topic, "--from", "earliest", "-n", "1", "--json", "--url", b.url)
	err = json.Unmarshal([]byte(res.stdout), &m)
	if err != nil || *m.Payload != hostile || m.Properties[hostile] != hostile {
		t.Errorf("escaping changed the JSON values: %q, %v", res.stdout, err)
	}

	// A pipe gets the payload unchanged.
	run(t, "", "consume", topic, "--from", "earliest", "-n", "1", "--url", b.url).want(t, exit.OK, hostile+"\n", "")
	consumer.Close()
	c.Close()
	b.stop()
	wantEscaped(t, "the log", b.stderr())
	wantEscaped(t, "store stat", run(t, "", "store", "stat", dir).stdout)
}
