package uplink

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"wayside/wire/wiretest"
)

// replace has another cloud answer under the address, which knows nothing of anybody.
func (p *realPulsar) replace(t *testing.T) {
	t.Helper()
	for _, verb := range []string{"kill", "start"} {
		cmd := exec.Command(p.run, verb)
		cmd.Env = append(os.Environ(), "PULSAR_KEEP=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", verb, err, out)
		}
	}
}

// The cloud topic is deleted while messages are on their way, and made anew; in a full run the
// whole cloud is too. What had no receipt and what comes later is in the new one, once and in
// order, whether the cloud remembers its producers or may have forgotten them.
func TestCloudRecreated(t *testing.T) {
	cloud := findPulsar(t)
	anew := map[string]func(topic string){"topic": func(topic string) {
		cloud.admin(t, http.MethodDelete, topic+"?force=true", "")
	}}
	if os.Getenv("WAYSIDE_RUN") == "full" {
		anew["cloud"] = func(string) { cloud.replace(t) }
	}
	for what, remove := range anew {
		for _, memory := range []time.Duration{1, 5 * time.Hour} {
			t.Run(fmt.Sprint(what, " ", memory), func(t *testing.T) {
				topic := fresh("recreated")
				holdTopics(t, cloud.client(t), topic)
				config := childConfig{URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener, Messages: 50, Bytes: 32 << 10, Memory: memory,
					Routes: []Route{{From: "in", To: topic}}}
				l := beginLife(t, filepath.Join(t.TempDir(), "data"), config.options())
				l.publish("in", 0, 20)
				l.drained()
				mode := func(m wiretest.Mode) {
					if err := cloud.proxy.SetMode(m); err != nil {
						t.Fatal(err)
					}
				}
				mode(wiretest.DropDown)
				l.publish("in", 20, 120)
				l.cloudHas(cloud, topic, 21)
				cloud.proxy.ResetAll()
				mode(wiretest.Refuse)
				remove(topic)
				holdTopics(t, cloud.client(t), topic)
				mode(wiretest.Pass)
				l.publish("in", 120, 150)
				l.drained()
				if got, _ := payloads(t, cloud.client(t), topic); got != count(20, 150) {
					t.Errorf("made anew with the link cut, it has %s", got)
				}
				if s := l.up.Status().Topics[0]; s.Repeated == 0 || s.Rivals > 0 {
					t.Errorf("%+v", s)
				}

				remove(topic)
				holdTopics(t, cloud.client(t), topic)
				l.publish("in", 150, 300)
				l.drained()
				if got, _ := payloads(t, cloud.client(t), topic); got != count(150, 300) {
					t.Errorf("made anew under a producer, it has %s", got)
				}
				l.end()
			})
		}
	}
}

// cloudHas waits until a cloud topic has so many messages.
func (l *life) cloudHas(cloud *realPulsar, topic string, n int) {
	l.t.Helper()
	ctx, cancel := testContext(20 * time.Second)
	defer cancel()
	c := cloud.client(l.t)
	if err := retry(ctx, func() error {
		if len(everything(l.t, c, topic)) < n {
			return errNotYet
		}
		return nil
	}); err != nil {
		l.t.Fatal(err)
	}
}
