//go:build integration

package uplink

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge"
	"wayside/uplink/internal/route"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// admin sends a request for a topic to the cloud's admin API and returns the response.
func (p *realPulsar) admin(t *testing.T, method, path, body string) string {
	t.Helper()
	request, err := http.NewRequest(method,
		os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/persistent/public/default/"+path, strings.NewReader(body))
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

// resetDeduplication clears a topic's deduplication state, as the cloud does hours after a producer
// disconnects.
func (p *realPulsar) resetDeduplication(t *testing.T, topic string, partitions int) {
	t.Helper()
	p.deduplicate(t, topic, partitions, false)
	p.deduplicate(t, topic, partitions, true)
}

// deduplicate enables or disables deduplication on a topic, and waits until that takes effect.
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

// The cloud loses its deduplication state during an outage, after storing sends whose receipts were
// lost. Every message arrives once and in order, even after a kill.
func TestCloudLosesDeduplicationState(t *testing.T) {
	cloud := findPulsar(t)
	rounds := 5
	topics := 2
	if os.Getenv("WAYSIDE_RUN") == "full" {
		rounds = 100
		topics = 4
	}

	sc := newScenario(t, cloud, workload{
		topics:   topics,
		messages: 1600 * rounds,
		spread:   time.Duration(rounds) * 1500 * time.Millisecond,
	}, false)
	sc.config.DedupWindow = 1
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rounds)*10*time.Second)
	defer cancel()

	sc.subscribeAll(ctx)
	sc.startBroker()
	published := make(chan error, 1)
	go func() { published <- sc.publish(ctx) }()
	mode := func(m wiretest.Mode) {
		if err := retry(ctx, func() error { return cloud.proxy.SetMode(m) }); err != nil {
			t.Error(err)
		}
	}
	// Wait for the first message. Otherwise all rounds could pass during the first backoff, with no
	// send in doubt.
	if err := retry(ctx, func() error {
		if strings.Contains(cloud.admin(t, http.MethodGet, sc.target(0)+"/internalStats", ""),
			`"entriesAddedCounter":0,`) {
			return errNotYet
		}

		return nil
	}); err != nil {
		t.Fatal(err)
	}

	for range rounds {
		time.Sleep(time.Duration(sc.rng.IntN(500)) * time.Millisecond)
		if sc.rng.IntN(2) == 0 {
			cloud.proxy.SetRate(20<<10 + sc.rng.IntN(100<<10))
		}

		mode(wiretest.DropDown)
		time.Sleep(time.Duration(sc.rng.IntN(700)) * time.Millisecond)
		cloud.proxy.ResetAll()
		mode(wiretest.Refuse)
		cloud.proxy.SetRate(0)
		if sc.rng.IntN(2) == 0 {
			sc.kill()
			sc.startBroker()
		}

		for i := range sc.workload.topics {
			partitions := 0
			if sc.shape(i) == partitioned {
				partitions = 3
			}

			cloud.resetDeduplication(t, sc.target(i), partitions)
		}

		mode(wiretest.Pass)
	}

	if err := <-published; err != nil {
		t.Fatal(err)
	}

	got := sc.compareAll(ctx, cloud.url, sc.target)
	logged, err := os.ReadFile(sc.log.Name())
	if err != nil {
		t.Fatal(err)
	}

	read := strings.Count(string(logged), "read back the cloud topic")
	inconclusive := strings.Count(string(logged), "at least once")
	t.Logf("%v; %d conclusive and %d inconclusive read-backs", &got, read, inconclusive)
	// If nothing was confirmed before the first cut, the read-back may be inconclusive, which is
	// logged.
	if got.lost+got.changed > 0 || (!got.clean() && inconclusive == 0) || read+inconclusive == 0 {
		sc.showLog()
		t.Error("want a read-back, no loss, and no duplicates unless a read-back was inconclusive")
	}

	if err := sc.broker.stop(); err != nil {
		t.Error(err)
	}
}

// If no message was ever confirmed, the read-back starts at the beginning of the cloud topic, and
// messages found there are not resent.
func TestCloudReadBackWithoutConfirmedMessage(t *testing.T) {
	cloud := findPulsar(t)
	topic := uniqueName("first")
	p := startFrameProxy(t, proxyAddresses()[0], nil)
	subscribeTopics(t, cloud.client(t), topic)
	o := (&childConfig{
		URL:         "pulsar://" + p.Addr(),
		Bytes:       2 << 10,
		DedupWindow: 1,
		Routes:      []Route{{From: "in", To: topic}},
	}).options()
	fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), o)
	p.DropFrames(func(_ wiretest.Direction, f wire.Frame) bool { return f.Type == pulsarpb.BaseCommand_SEND_RECEIPT })
	fx.publish("in", 0, 100)
	fx.cloudHas(cloud, topic, 1)
	if err := p.SetMode(wiretest.Refuse); err != nil {
		t.Fatal(err)
	}

	p.ResetAll()
	p.DropFrames(nil)
	cloud.resetDeduplication(t, topic, 0)
	if err := p.SetMode(wiretest.Pass); err != nil {
		t.Fatal(err)
	}

	fx.publish("in", 100, 120)
	fx.drained()
	if got, _ := payloads(t, cloud.client(t), topic); got != count(0, 120) {
		t.Errorf("the cloud has %s", got)
	}

	if s := fx.up.Status().Topics[0]; s.Repeated > 0 || s.Duplicates == 0 {
		t.Errorf("%+v", s)
	}

	fx.close()
}

// replace replaces the cloud by an empty one at the same address.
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

// The cloud topic, and in a full run the whole cloud, is recreated while messages are in flight.
// Unconfirmed and later messages arrive in the new topic once and in order, both within and after
// the deduplication window.
func TestCloudRecreated(t *testing.T) {
	cloud := findPulsar(t)
	recreate := map[string]func(topic string){"topic": func(topic string) {
		cloud.admin(t, http.MethodDelete, topic+"?force=true", "")
	}}
	if os.Getenv("WAYSIDE_RUN") == "full" {
		recreate["cloud"] = func(string) { cloud.replace(t) }
	}

	for what, remove := range recreate {
		for _, memory := range []time.Duration{1, 5 * time.Hour} {
			t.Run(fmt.Sprint(what, " ", memory), func(t *testing.T) {
				topic := uniqueName("recreated")
				subscribeTopics(t, cloud.client(t), topic)
				config := childConfig{
					URL:         "pulsar://" + cloud.proxy.Addr(),
					Listener:    edgeListener,
					Bytes:       2 << 10,
					DedupWindow: memory,
					Routes:      []Route{{From: "in", To: topic}},
				}
				fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), config.options())
				fx.publish("in", 0, 20)
				fx.drained()
				mode := func(m wiretest.Mode) {
					if err := cloud.proxy.SetMode(m); err != nil {
						t.Fatal(err)
					}
				}
				mode(wiretest.DropDown)
				fx.publish("in", 20, 120)
				fx.cloudHas(cloud, topic, 21)
				cloud.proxy.ResetAll()
				mode(wiretest.Refuse)
				remove(topic)
				subscribeTopics(t, cloud.client(t), topic)
				mode(wiretest.Pass)
				fx.publish("in", 120, 150)
				fx.drained()
				if got, _ := payloads(t, cloud.client(t), topic); got != count(20, 150) {
					t.Errorf("topic recreated during an outage has %s", got)
				}

				if s := fx.up.Status().Topics[0]; s.Repeated == 0 || s.NameConflicts > 0 {
					t.Errorf("%+v", s)
				}

				remove(topic)
				subscribeTopics(t, cloud.client(t), topic)
				fx.publish("in", 150, 300)
				fx.drained()
				if got, _ := payloads(t, cloud.client(t), topic); got != count(150, 300) {
					t.Errorf("topic recreated with an open producer has %s", got)
				}

				fx.close()
			})
		}
	}
}

// cloudHas waits until a cloud topic has at least n messages.
func (fx *diskFixture) cloudHas(cloud *realPulsar, topic string, n int) {
	fx.t.Helper()
	ctx, cancel := testContext(20 * time.Second)
	defer cancel()

	c := cloud.client(fx.t)
	if err := retry(ctx, func() error {
		if len(readAll(fx.t, c, topic)) < n {
			return errNotYet
		}

		return nil
	}); err != nil {
		fx.t.Fatal(err)
	}
}

// A store is restored from a disk image, a backup or a copy. Its backlog has been forwarded since,
// followed by messages whose indexes are now reused. The new messages are not mistaken for duplicates.
// Each resends the backlog and counts it. Only the image, which does not know that it is a copy, sees a name conflict.
func TestCloudRestoredStore(t *testing.T) {
	cloud := findPulsar(t)
	for _, how := range []string{"image", "backup", "copy"} {
		t.Run(how, func(t *testing.T) {
			c := cloud.client(t)
			topic := uniqueName("restored-store")
			dir := filepath.Join(t.TempDir(), "data")
			subscribeTopics(t, c, topic)
			config := childConfig{
				URL:      "pulsar://" + cloud.proxy.Addr(),
				Listener: edgeListener,
				Bytes:    2 << 10,
				Routes:   []Route{{From: "in", To: topic}},
			}
			fx := newDiskFixture(t, dir, config.options())
			fx.publish("in", 0, 20)
			fx.drained()
			mode := func(m wiretest.Mode) {
				if err := cloud.proxy.SetMode(m); err != nil {
					t.Fatal(err)
				}
			}
			mode(wiretest.Reset)
			fx.publish("in", 20, 120)
			fx.close()
			image := readFiles(t, dir)
			backup := backUp(t, dir)
			other := dir + "-copy"
			if out, err := exec.Command("cp", "-a", dir, other).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}

			mode(wiretest.Pass)

			fx = newDiskFixture(t, dir, config.options())
			fx.publish("in", 120, 180)
			fx.drained()
			fx.close()

			switch how {
			case "image":
				restoreFiles(t, dir, image)
			case "backup":
				dir = backup
			case "copy":
				dir = other
			}

			fx = newDiskFixture(t, dir, config.options())
			fx.publish("in", 1000, 1090)
			fx.drained()
			got, twice := payloads(t, c, topic)
			s := fx.up.Status().Topics[0]
			want := count(0, 180) + " " + count(20, 120) + " " + count(1000, 1090)
			isCounted := s.NameConflicts == 0 && s.Repeated == 100
			if how == "image" {
				isCounted = s.NameConflicts == 1 && s.Repeated >= 100
			}

			if got != want {
				t.Errorf("the cloud has %s; duplicates: %v", got, twice)
			}

			if !isCounted {
				t.Errorf("%+v", s)
			}

			fx.close()
		})
	}
}

// Two devices run on copies of one store, with the same edge ID. All that either stores later under the same indexes
// arrives once. Both send the common backlog, and the clone counts it as repeated.
func TestCloudClonedStore(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("cloned")
	dir := filepath.Join(t.TempDir(), "data")
	subscribeTopics(t, c, topic)
	config := childConfig{URL: "pulsar://" + deadHost, Bytes: 2 << 10, Routes: []Route{{From: "in", To: topic}}}
	fx := newDiskFixture(t, dir, config.options())
	fx.publish("in", 0, 100)
	fx.close()
	if err := os.CopyFS(dir+"-clone", os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}

	config.URL = cloud.url
	twins := []*diskFixture{newDiskFixture(t, dir, config.options()), newDiskFixture(t, dir+"-clone", config.options())}

	for round := range 2 {
		for i, fx := range twins {
			fx.publish("in", 100+100*round+50*i, 150+100*round+50*i)
		}

		for _, fx := range twins {
			fx.drained()
		}
	}

	got, twice := payloads(t, c, topic)
	original := twins[0].up.Status().Topics[0]
	clone := twins[1].up.Status().Topics[0]
	isCounted := original.Repeated == 0 && clone.Repeated == 100
	if len(strings.Fields(got)) != 400 || strings.Join(twice, " ") != count(0, 100) || !isCounted {
		t.Errorf("the cloud has %s; duplicates: %v; the original: %+v; the clone: %+v", got, twice, original, clone)
	}

	for _, fx := range twins {
		fx.close()
	}
}

// If another client stays connected under the device's producer name, the uplink continues under a
// new name.
func TestCloudProducerNameConflict(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	topic := uniqueName("twin")
	subscribeTopics(t, c, topic)
	config := childConfig{
		URL:      "pulsar://" + cloud.proxy.Addr(),
		Listener: edgeListener,
		Routes:   []Route{{From: "in", To: topic}},
	}
	o := config.options()
	o.KeepAlive = 400 * time.Millisecond
	o.IdleTimeout = 100 * time.Millisecond
	fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), o)
	fx.publish("in", 0, 3)
	fx.drained()
	name := readAll(t, c, topic)[2].ProducerName()
	ctx, cancel := testContext(20 * time.Second)
	defer cancel()

	var twin pulsar.Producer
	err := retry(ctx, func() (err error) {
		twin, err = c.CreateProducer(pulsar.ProducerOptions{
			Topic:           topic,
			Name:            name,
			DisableBatching: true,
			SendTimeout:     -1,
		})

		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	defer twin.Close()

	fx.publish("in", 3, 4)
	sequence := int64(4)
	_, err = twin.Send(ctx, &pulsar.ProducerMessage{Payload: []byte("of the twin"), SequenceID: &sequence})
	if err != nil {
		t.Fatal(err)
	}

	fx.publish("in", 4, 9)
	fx.drained()
	got, _ := payloads(t, c, topic)
	if want := "0 1 2 of the twin " + count(3, 9); got != want {
		t.Errorf("the cloud has %s", got)
	}

	if s := fx.up.Status().Topics[0]; s.NameConflicts != 1 {
		t.Errorf("%+v", s)
	}
}

// One message exceeds the cloud topic's MaxMessageSize, which the cloud reveals only by refusing.
func TestCloudTopicSizeLimitDeadLettersOnlyTheLargeMessage(t *testing.T) {
	cloud := findPulsar(t)
	for name, r := range map[string]Route{"plain": {}, "zstd": {Compression: route.CompressionZstd}} {
		t.Run(name, func(t *testing.T) {
			c := cloud.client(t)
			topic := uniqueName("size-limit")
			subscribeTopics(t, c, topic)
			cloud.admin(t, http.MethodPost, topic+"/maxMessageSize", "20000")
			if err := retry(t.Context(), func() error { // the policy is applied asynchronously
				if !strings.HasSuffix(cloud.admin(t, http.MethodGet, topic+"/maxMessageSize", ""), "20000") {
					return errNotYet
				}

				return nil
			}); err != nil {
				t.Fatal(err)
			}

			r.From = "in"
			r.To = topic
			o := DefaultOptions()
			o.URL = cloud.url
			o.EdgeID = "edge-under-test"
			o.Routes = []Route{r}
			fx := newDiskFixture(t, filepath.Join(t.TempDir(), "data"), o)
			if err := fx.up.Pause(t.Context(), ""); err != nil {
				t.Fatal(err)
			}

			large := make([]byte, 25_000)
			rand.Read(large)
			fx.publish("in", 0, 150)
			fx.put("in", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, large)
			fx.publish("in", 151, 600)
			if err := fx.up.Resume(t.Context(), ""); err != nil {
				t.Fatal(err)
			}

			begin := time.Now()
			fx.drained()
			t.Logf("drained in %v", time.Since(begin).Round(time.Millisecond))
			if got, _ := payloads(t, c, topic); got != count(0, 150)+" "+count(151, 600) {
				t.Errorf("the cloud has %s", got)
			}

			// Without a reconnect there was no backoff and no receipt timeout to wait for.
			if s := fx.up.Status().Topics[0]; s.DeadLetters != 1 || s.Reconnects+s.Repeated > 0 {
				t.Errorf("%+v", s)
			}

			fx.close()
		})
	}
}

// A backup is made before the topic has a route. The original then drains, and the backup is restored.
func TestCloudRestoredBackupResendsWithTheIDsOfTheOriginal(t *testing.T) {
	cloud := findPulsar(t)
	for _, partitions := range []int{0, 3} {
		t.Run(fmt.Sprint(partitions, " partitions"), func(t *testing.T) {
			c := cloud.client(t)
			topic := uniqueName("restored")
			dir := filepath.Join(t.TempDir(), "data")
			if partitions > 0 {
				setPartitions(t, http.MethodPut, topic, partitions)
			}

			subscribeTopics(t, c, topic)
			config := childConfig{URL: cloud.url, Routes: []Route{{From: "other", To: "other"}}}
			fx := newDiskFixture(t, dir, config.options())
			fx.publish("in", 0, 300)
			fx.close()
			backup := backUp(t, dir)
			config.Routes = []Route{{From: "in", To: topic}}
			for _, dir := range []string{dir, backup} {
				fx = newDiskFixture(t, dir, config.options())
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				if err := retry(ctx, func() error {
					if s := fx.up.Status().Topics; len(s) != 1 || s[0].Sent+s[0].Duplicates < 300 {
						return fmt.Errorf("not drained: %+v", s)
					}

					return nil
				}); err != nil {
					t.Fatal(err)
				}

				fx.close()
			}

			all := readAll(t, c, topic)
			distinct := map[string]bool{}
			for _, m := range all {
				distinct[m.Properties()["wayside"]+" "+string(m.Payload())] = true
			}

			if len(all) != 600 || len(distinct) != 300 {
				t.Errorf("the cloud has %d messages with %d IDs, want 600 with 300", len(all), len(distinct))
			}
		})
	}
}

// payloads returns the payloads of a cloud topic, separated by spaces, and those that are
// duplicates.
func payloads(t *testing.T, c pulsar.Client, topic string) (text string, twice []string) {
	t.Helper()
	var all []string
	seen := map[string]bool{}
	for _, m := range readAll(t, c, topic) {
		p := string(m.Payload())
		if seen[p] {
			twice = append(twice, p)
		}

		seen[p] = true
		all = append(all, p)
	}

	return strings.Join(all, " "), twice
}
