package uplink

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"wayside/edge/pattern"
)

// The original and the restored store each queue the messages 1 and 2. Each then stores a new one with the same index.
func TestMessagesThatABackupHadNotQueuedKeepTheirIDs(t *testing.T) {
	t.Parallel()

	for name, restartsOriginal := range map[string]bool{"the original runs on": false, "it has crashed": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := startFakeCloud(t)
			layout := &pattern.Layout{On: true, Default: mustName(t, "mqtt")}
			var disk *diskFixture
			start := func(dir string, isRestored bool) *mqttFixture {
				o := testOptions(cloud.url(), Route{MQTT: "a/#", To: "one", Layout: layout})
				patient(&o)
				o.Restored = isRestored
				o.FromBackup = isRestored
				disk = newDiskFixture(t, dir, o)
				disk.cloud = cloud

				return &mqttFixture{fixture: disk.fixture}
			}

			original := filepath.Join(t.TempDir(), "data")
			fx := start(original, false)
			fx.send(0, "a/1")
			fx.settle()
			fx.up.copiers.stop()
			fx.send(1, "a/1")
			fx.send(9, "unselected")
			fx.send(2, "a/1")
			restored := t.TempDir()
			restoreFiles(t, restored, readFiles(t, original))

			if restartsOriginal {
				disk.close()
				fx = start(original, false)
			} else {
				fx.up.copiers.start(fx.up.run, fx.up.routes.Load())
			}

			fx.send(3, "a/1")
			fx.settle()
			disk.close()

			fx = start(restored, true)
			fx.send(4, "a/1")
			fx.settle()

			copies := map[string]int{}
			payloads := map[string]string{}
			for _, f := range cloud.frames(t, "one", 7) {
				for _, m := range f.messages {
					copies[m.payload]++
					payloads[m.properties["wayside"]] = m.payload
				}
			}

			if len(payloads) != 5 || len(copies) != 5 || copies["1"] != 2 || copies["2"] != 2 {
				t.Errorf("the cloud has the copies %v, with the IDs %v; want one ID for each", copies, payloads)
			}

			if got := fx.up.Status().incidents; got.repeated != 0 || got.expectedRepeats < 2 {
				t.Errorf("got %+v, want only expected repeats", got)
			}
		})
	}
}

// serialOf computes the serial number of an ID as docs/guides/cloud-data.md#repeats describes.
func serialOf(t *testing.T, id string) uint64 {
	t.Helper()

	var sum uint64
	parts := strings.FieldsFunc(id, func(r rune) bool { return r == '.' || r == ':' })
	for i, base := range []int{16, 36, 10} {
		n, err := strconv.ParseUint(parts[i], base, 64)
		if err != nil {
			t.Fatal(err)
		}

		if i == 0 {
			n <<= 32
		}

		sum += n
	}

	return sum
}

// wantOneSerialEach checks that the messages have the same serial number exactly if they have the same payload.
func wantOneSerialEach(t *testing.T, messages []fakeMessage) {
	t.Helper()

	serials := map[string]uint64{}
	payloads := map[uint64]string{}
	for _, m := range messages {
		serial := serialOf(t, m.properties["wayside"])
		if other, ok := serials[m.payload]; ok && other != serial {
			t.Fatalf("message %s has the serial numbers %d and %d", m.payload, other, serial)
		}

		if other, ok := payloads[serial]; ok && other != m.payload {
			t.Fatalf("the messages %s and %s have the same serial number", other, m.payload)
		}

		serials[m.payload] = serial
		payloads[serial] = m.payload
	}
}

// The first route copies single messages, parts of batches and results, most of them into compressed batches.
func TestMessagesThatAnEditQueuesAgainKeepTheirSerialNumbers(t *testing.T) {
	t.Parallel()
	const n = firstCompressed
	routes := []Route{
		{Name: "one", MQTT: "#", Except: []string{"b"}, To: "one"},
		{Name: "all", From: "mqtt", To: "all"},
	}

	cloud := startFakeCloud(t)
	fx := &mqttFixture{layout: &pattern.Layout{On: true, Default: mustName(t, "mqtt")}}
	fx.opts = testOptions(cloud.url(), fx.complete(routes)...)
	patient(&fx.opts)
	fx.fixture = newDiskFixture(t, t.TempDir(), fx.opts).fixture // a store in memory has no lineages
	fx.cloud = cloud

	fx.beginBacklog("a")
	fx.send(n, "b", "a", "b", "b", "a", "a")
	fx.send(n+6, "a", "a")
	fx.sendReadings("a", n+8, n+10)
	fx.sendReadings("b", n+10, n+13)
	fx.sendResults(n+13, n+16)
	fx.sendReadings("b", n+16, n+17)
	fx.sendReadings("a", n+17, n+20)
	fx.closeBatches()

	fx.reload(append(routes, Route{Name: "two", MQTT: "#", Except: []string{"result"}, To: "two"})...)
	fx.setPaused("", false)

	var all []fakeMessage
	for target, count := range map[string]int{"all": n + 20, "one": n + 13, "two": n + 17} {
		for _, f := range fx.cloud.frames(t, target, count) {
			all = append(all, f.messages...)
		}
	}

	wantOneSerialEach(t, all)
}

// The original never queues message 1, as if a full buffer had dropped it, so the stores give message 2 different
// indexes.
func TestRestoredStoreKeepsSerialNumbersAtOtherIndexes(t *testing.T) {
	t.Parallel()
	cloud := startFakeCloud(t)
	layout := &pattern.Layout{On: true, Default: mustName(t, "mqtt")}
	start := func(dir string, isRestored bool) (*diskFixture, *mqttFixture) {
		o := testOptions(cloud.url(), Route{MQTT: "a/#", To: "one", Layout: layout})
		patient(&o)
		o.Restored = isRestored
		o.FromBackup = isRestored
		disk := newDiskFixture(t, dir, o)
		disk.cloud = cloud

		return disk, &mqttFixture{fixture: disk.fixture}
	}

	original := filepath.Join(t.TempDir(), "data")
	disk, fx := start(original, false)
	fx.send(0, "a/1")
	fx.settle()
	subscription := fx.up.copiers.all()[0].Plan.Subscription()
	fx.up.copiers.stop()
	fx.send(1, "a/1")
	dropped := fx.topic("mqtt").Ledgers().End()
	fx.send(2, "a/1")
	restored := t.TempDir()
	restoreFiles(t, restored, readFiles(t, original))

	if err := fx.topic("mqtt").Subscriptions().Rewind(t.Context(), subscription, dropped, []byte("1")); err != nil {
		t.Fatal(err)
	}

	fx.up.copiers.start(fx.up.run, fx.up.routes.Load())
	fx.settle()
	fx.holds("one", "0 2")
	disk.close()

	_, fx = start(restored, true)
	fx.settle()

	var all []fakeMessage
	for _, f := range cloud.frames(t, "one", 4) {
		all = append(all, f.messages...)
	}

	wantOneSerialEach(t, all)
}
