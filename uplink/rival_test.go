package uplink

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire/wiretest"
)

// picture holds the files of a data directory.
func picture(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	names, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range names {
		if files[e.Name()], err = os.ReadFile(filepath.Join(dir, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
	return files
}

// putBack writes them over what is there, as an image is written back onto its card: the files
// are the same ones to whoever looks at them.
func putBack(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	for name := range picture(t, dir) {
		if files[name] == nil {
			if err := os.Remove(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, data := range files {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// payloads of a cloud topic, with how often each is there.
func payloads(t *testing.T, c pulsar.Client, topic string) (text string, twice []string) {
	t.Helper()
	var all []string
	seen := map[string]bool{}
	for _, m := range everything(t, c, topic) {
		p := string(m.Payload())
		if seen[p] {
			twice = append(twice, p)
		}
		seen[p] = true
		all = append(all, p)
	}
	return strings.Join(all, " "), twice
}

// A store comes back as it was: an old image written over its card, a backup, or a copy. The messages
// that wait in it went to the cloud since, and others after them, whose indexes new ones have
// now: the former are not sent again, the latter are not taken for those that are there.
func TestCloudPutBack(t *testing.T) {
	cloud := findPulsar(t)
	for how, rivals := range map[string]int64{"image": 1, "backup": 0, "copy": 0} {
		t.Run(how, func(t *testing.T) {
			c, topic, dir := cloud.client(t), fresh("put-back"), filepath.Join(t.TempDir(), "data")
			holdTopics(t, c, topic)
			config := childConfig{URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener, Messages: 50, Bytes: 32 << 10, Routes: []Route{{From: "in", To: topic}}}
			l := beginLife(t, dir, config.options())
			l.publish("in", 0, 20)
			l.drained()
			mode := func(m wiretest.Mode) {
				if err := cloud.proxy.SetMode(m); err != nil {
					t.Fatal(err)
				}
			}
			mode(wiretest.Reset)
			l.publish("in", 20, 120)
			l.end()
			image, backup, other := picture(t, dir), backUp(t, dir), dir+"-copy"
			if out, err := exec.Command("cp", "-a", dir, other).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			mode(wiretest.Pass)

			l = beginLife(t, dir, config.options())
			l.publish("in", 120, 180)
			l.drained()
			l.end()

			switch how {
			case "image":
				putBack(t, dir, image)
			case "backup":
				dir = backup
			case "copy":
				dir = other
			}
			l = beginLife(t, dir, config.options())
			l.publish("in", 1000, 1090)
			l.drained()
			got, twice := payloads(t, c, topic)
			if want := count(0, 180) + " " + count(1000, 1090); got != want || len(twice) > 0 {
				t.Errorf("the cloud has %s; twice %v", got, twice)
			}
			if s := l.up.Status().Topics[0]; s.Rivals != rivals || s.Repeated != 0 {
				t.Errorf("%+v", s)
			}
			l.end()
		})
	}
}

// Somebody else is connected under the device's name and stays: it goes on under another.
func TestCloudTwin(t *testing.T) {
	cloud := findPulsar(t)
	c, topic := cloud.client(t), fresh("twin")
	holdTopics(t, c, topic)
	config := childConfig{URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener, Routes: []Route{{From: "in", To: topic}}}
	o := config.options()
	o.KeepAlive, o.IdleTimeout = 400*time.Millisecond, 100*time.Millisecond
	l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
	l.publish("in", 0, 3)
	l.drained()
	name := everything(t, c, topic)[2].ProducerName()
	ctx, cancel := testContext(20 * time.Second)
	defer cancel()
	var twin pulsar.Producer
	if err := retry(ctx, func() (err error) {
		twin, err = c.CreateProducer(pulsar.ProducerOptions{Topic: topic, Name: name, DisableBatching: true, SendTimeout: -1})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer twin.Close()
	l.publish("in", 3, 4)
	sequence := int64(4)
	if _, err := twin.Send(ctx, &pulsar.ProducerMessage{Payload: []byte("of the twin"), SequenceID: &sequence}); err != nil {
		t.Fatal(err)
	}
	l.publish("in", 4, 9)
	l.drained()
	got, _ := payloads(t, c, topic)
	if want := "0 1 2 of the twin " + count(3, 9); got != want {
		t.Errorf("the cloud has %s", got)
	}
	if s := l.up.Status().Topics[0]; s.Rivals != 1 {
		t.Errorf("%+v", s)
	}
}
