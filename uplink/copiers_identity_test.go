package uplink

import (
	"path/filepath"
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
