package uplink

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// ask sends a request to the cloud's admin interface and returns the answer's body.
func (p *realPulsar) admin(t *testing.T, method, path, body string) string {
	t.Helper()
	request, err := http.NewRequest(method, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/persistent/public/default/"+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	defer answer.Body.Close()
	text := new(strings.Builder)
	if err := answer.Write(text); err != nil || answer.StatusCode >= 300 {
		t.Fatalf("%s %s: %v: %s", method, path, err, text)
	}
	return text.String()
}

// forget empties what the cloud knows of the producers of a topic, as it does hours after the
// last of them has gone.
func (p *realPulsar) forget(t *testing.T, topic string, partitions int) {
	t.Helper()
	p.deduplicate(t, topic, partitions, false)
	p.deduplicate(t, topic, partitions, true)
}

// deduplicate sets whether a topic does, and waits until that holds.
func (p *realPulsar) deduplicate(t *testing.T, topic string, partitions int, on bool) {
	t.Helper()
	ctx, cancel := testContext(20 * time.Second)
	defer cancel()
	p.admin(t, http.MethodPost, topic+"/deduplicationEnabled", fmt.Sprint(on))
	err := retry(ctx, func() error {
		for i := range max(1, partitions) {
			name := topic
			if partitions > 0 {
				name += fmt.Sprint("-partition-", i)
			}
			if strings.Contains(p.admin(t, http.MethodGet, name+"/internalStats", ""), `"pulsar.dedup"`) != on {
				return errNotYet
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// The cloud forgets its producers while the link is away, and has some of what was on its way
// then, with its receipts lost: everything is there once and in order, also after a power cut.
func TestCloudForgets(t *testing.T) {
	cloud := findPulsar(t)
	rounds, topics := 5, 2
	if os.Getenv("WAYSIDE_RUN") == "full" {
		rounds, topics = 100, 4
	}
	r := newTrial(t, cloud, extent{topics: topics, messages: 1600 * rounds, spread: time.Duration(rounds) * 1500 * time.Millisecond}, false)
	r.config.Memory = 1
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rounds)*10*time.Second)
	defer cancel()
	r.holdAll(ctx)
	r.revive()
	published := make(chan error, 1)
	go func() { published <- r.publish(ctx) }()
	mode := func(m wiretest.Mode) {
		if err := retry(ctx, func() error { return cloud.proxy.SetMode(m) }); err != nil {
			t.Error(err)
		}
	}
	// Else all rounds may pass within the pause behind a first handshake that was cut, and nothing is ever in doubt.
	if err := retry(ctx, func() error {
		if strings.Contains(cloud.admin(t, http.MethodGet, r.target(0)+"/internalStats", ""), `"entriesAddedCounter":0,`) {
			return errNotYet
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for range rounds {
		time.Sleep(time.Duration(r.rng.IntN(500)) * time.Millisecond)
		if r.rng.IntN(2) == 0 {
			cloud.proxy.SetRate(20<<10 + r.rng.IntN(100<<10))
		}
		mode(wiretest.DropDown)
		time.Sleep(time.Duration(r.rng.IntN(700)) * time.Millisecond)
		cloud.proxy.ResetAll()
		mode(wiretest.Refuse)
		cloud.proxy.SetRate(0)
		if r.rng.IntN(2) == 0 {
			r.kill()
			r.revive()
		}
		for i := range r.extent.topics {
			partitions := 0
			if r.shape(i) == partitioned {
				partitions = 3
			}
			cloud.forget(t, r.target(i), partitions)
		}
		mode(wiretest.Pass)
	}
	if err := <-published; err != nil {
		t.Fatal(err)
	}
	got := r.compareAll(ctx, cloud.url, r.target)
	said, err := os.ReadFile(r.log.Name())
	if err != nil {
		t.Fatal(err)
	}
	read, vague := strings.Count(string(said), "read back the cloud topic"), strings.Count(string(said), "at least once")
	t.Logf("%v; read back %d times, in vain %d times", &got, read, vague)
	// Where nothing was confirmed before the first cut it cannot tell, and says so.
	if got.lost+got.changed > 0 || !got.clean() && vague == 0 || read+vague == 0 {
		r.showLog()
		t.Error("not once and in order, and nothing was said of it")
	}
	if err := r.life.stop(); err != nil {
		t.Error(err)
	}
}

// The very first messages are in doubt, and nothing was ever confirmed before them: the cloud topic
// is read from its beginning, and what is there does not go again.
func TestCloudForgetsTheFirst(t *testing.T) {
	cloud, topic := findPulsar(t), fresh("first")
	p := startWay(t, waysToCloud()[0], nil)
	holdTopics(t, cloud.client(t), topic)
	o := (&childConfig{URL: "pulsar://" + p.Addr(), Messages: 50, Bytes: 32 << 10, Memory: 1, Routes: []Route{{From: "in", To: topic}}}).options()
	l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
	p.DropFrames(func(_ wiretest.Direction, f wire.Frame) bool { return f.Type == pulsarpb.BaseCommand_SEND_RECEIPT })
	l.publish("in", 0, 100)
	l.cloudHas(cloud, topic, 1)
	if err := p.SetMode(wiretest.Refuse); err != nil {
		t.Fatal(err)
	}
	p.ResetAll()
	p.DropFrames(nil)
	cloud.forget(t, topic, 0)
	if err := p.SetMode(wiretest.Pass); err != nil {
		t.Fatal(err)
	}
	l.publish("in", 100, 120)
	l.drained()
	if got, _ := payloads(t, cloud.client(t), topic); got != count(0, 120) {
		t.Errorf("it has %s", got)
	}
	if s := l.up.Status().Topics[0]; s.Repeated > 0 || s.Duplicates == 0 {
		t.Errorf("%+v", s)
	}
	l.end()
}
