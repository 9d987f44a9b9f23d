package systemtest

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/uplink/api"
)

// awaitDownlink waits until the only downlink has subscribed, and has stored n messages since the start.
func (b *testBroker) awaitDownlink(n int64) {
	b.t.Helper()
	cmdtest.Eventually(b.t, "the downlink to store "+strconv.FormatInt(n, 10)+" messages", func() bool {
		var s api.Status
		statusSection(b.t, b, "uplink", &s)
		return len(s.Downlinks) == 1 && s.Downlinks[0].State == api.Connected && s.Downlinks[0].Received >= n
	})
}

func (b *testBroker) produce(topic, words string, flags ...string) {
	b.t.Helper()
	args := append([]string{"produce", topic, "--url", b.url}, flags...)
	for word := range strings.FieldsSeq(words) {
		run(b.t, word+"\n", args...).want(b.t, exit.OK, "1 confirmed", "")
	}
}

func TestEachCommandArrivesOnceWhenTheStoreOfTheCloudIsReplaced(t *testing.T) {
	t.Parallel()

	for _, isRestored := range []bool{false, true} {
		cloudDir := t.TempDir()
		cloud := serve(t, cloudDir)
		dir := t.TempDir()
		startGateway := func() *testBroker {
			return serve(t, dir, setFlags("uplink.url="+cloud.url, "uplink.downlinks=[{from: commands}]")...)
		}

		// In the backup of the cloud, two commands wait for the gateway.
		gateway := startGateway()
		gateway.awaitDownlink(0)
		newConsumer(t, gateway.client(), "commands", "relay").Close()
		gateway.stop()
		cloud.produce("commands", "a b")
		archive := filepath.Join(t.TempDir(), "b.tar")
		run(t, "", "backup", archive, "--data", cloudDir).want(t, exit.OK, anything, anything)

		gateway = startGateway()
		cloud.produce("commands", "c d")
		gateway.awaitDownlink(4)
		gateway.stop()
		cloud.stop()

		cloudDir = t.TempDir()
		if isRestored {
			run(t, "", "restore", archive, "--data", cloudDir).want(t, exit.OK, anything, anything)
		}

		cloud = serve(t, cloudDir, "--listen", strings.TrimPrefix(cloud.url, "pulsar://"))
		cloud.produce("commands", "w x")
		gateway = startGateway()
		gateway.awaitDownlink(2)
		cloud.produce("commands", "y z")

		relay := newConsumer(t, gateway.client(), "commands", "relay")
		got := receive(t, relay, 8)
		relay.Close() // without a broker, closing waits for a minute

		if strings.Join(got, " ") != "a b c d w x y z" || !strings.Contains(gateway.stderr(), "store is replaced") {
			t.Errorf("restored %v: got %q, and the log:\n%s", isRestored, got, gateway.stderr())
		}

		gateway.stop()
		cloud.stop()
	}
}

func TestOutdatedCopyTellsTheCloudOfARestoreAndAMoveDoesNot(t *testing.T) {
	t.Parallel()

	// Each script runs in the parent of "data". "image" is a copy from before the last run.
	for name, c := range map[string]struct {
		script     string
		isOutdated bool
		tool       string // a command of wayside store that precedes the start
	}{
		"an earlier copy":                 {"rm -r data && mv image data", true, ""},
		"a copy of an earlier copy":       {"rm -r data && cp -a image data", true, ""},
		"an earlier copy, original aside": {"mv data data.old && cp -a image data", true, ""},
		"a compacted earlier copy":        {"rm -r data && mv image data", true, "compact"},
		"a move to another disk":          {"mv data data.old && mkdir data && cp -a data.old/. data", false, ""},
		"a move without file times":       {"mv data data.old && cp -r data.old data", false, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := serve(t, t.TempDir())
			gaps := newConsumer(t, cloud.client(), "wayside.gaps", "loader")
			data := filepath.Join(t.TempDir(), "data")
			shell := func(script string) {
				sh := exec.CommandContext(t.Context(), "sh", "-c", script)
				sh.Dir = filepath.Dir(data)
				if out, err := sh.CombinedOutput(); err != nil {
					t.Fatalf("%s: %v: %s", script, err, out)
				}
			}
			forward := func() {
				b := serve(t, data, setFlags(smallSegments, "edge.id=pump-7", "uplink.url="+cloud.url,
					"uplink.routes=[{from: in, to: out}]")...)
				b.produce("in", "21")
				run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
				b.stop()
			}

			began := time.Now().Truncate(time.Second)
			forward()
			shell("cp -a data image")
			copied := time.Now()
			forward()
			shell(c.script)
			if c.tool != "" {
				run(t, "", "store", c.tool, data).want(t, exit.OK, anything, anything)
			}

			forward()
			forward()

			publish(t, newProducer(t, cloud.client(), producerOptions("wayside.gaps")), "end")
			if c.isOutdated {
				var r struct {
					Edge, Reason    string
					Backup, Started time.Time
				}

				got := receive(t, gaps, 1)[0]
				err := json.Unmarshal([]byte(got), &r)
				hasTimes := !r.Backup.Before(began) && !r.Backup.After(copied) && r.Started.After(copied)
				if err != nil || r.Edge != "pump-7" || r.Reason != "restored" || !hasTimes {
					t.Fatalf("got %s, want the record of a copy from %v", got, copied)
				}
			}

			if got := receive(t, gaps, 1)[0]; got != "end" {
				t.Errorf("got the unexpected record %s", got)
			}
		})
	}
}

func TestRepeatsOfAnOutdatedCopyAreAWarning(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	settings := setFlags(smallSegments, "edge.id=pump-7", "uplink.url="+cloud.url,
		"uplink.routes=[{from: in, to: out}]")
	original := t.TempDir()
	b := serve(t, original, settings...)
	run(t, "", "uplink", "pause", "--admin", b.admin).want(t, exit.OK, anything, anything)
	b.produce("in", "21")
	b.stop()

	image := crashImage(t, original)
	if err := os.RemoveAll(original); err != nil {
		t.Fatal(err)
	}

	b = serve(t, image, settings...)
	run(t, "", "uplink", "resume", "--admin", b.admin).want(t, exit.OK, anything, anything)
	b.waitLog("reported the restore to the cloud")
	b.wantHealth("uplink_possible_duplicates")
}

func TestReadingsThatArriveDuringABackupKeepTheirIDs(t *testing.T) {
	t.Parallel()

	for _, option := range []string{"priority: normal", "priority: high"} {
		cloud := serve(t, t.TempDir())
		loader := newConsumer(t, cloud.client(), "readings", "loader")
		settings := setFlags("edge.id=pump-7", "listen.mqtt=127.0.0.1:0", "uplink.url="+cloud.url,
			`uplink.routes=[{mqtt: "home/#", to: readings, `+option+`}]`)
		dir := t.TempDir()
		b := serve(t, dir, settings...)
		sensor := newProducer(t, b.client(), producerOptions("mqtt"))

		ctx, stopSensor := context.WithCancel(t.Context())
		var sending sync.WaitGroup
		var sent atomic.Int64
		sending.Go(func() {
			for ctx.Err() == nil {
				m := &pulsar.ProducerMessage{Key: "home/boiler", Payload: strconv.AppendInt(nil, sent.Add(1), 10)}
				if _, err := sensor.Send(t.Context(), m); err != nil {
					t.Error(err)
					return
				}
			}
		})

		cmdtest.Eventually(t, "some readings", func() bool { return sent.Load() > 3 })
		archive := filepath.Join(t.TempDir(), "b.tar")
		run(t, "", "backup", archive, "--data", dir).want(t, exit.OK, anything, anything)
		stopSensor()
		sending.Wait()
		sensor.Close() // it would keep reconnecting to the stopped broker
		run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
		b.stop()

		run(t, "", "restore", archive, "--data", dir, "--force").want(t, exit.OK, anything, anything)
		b = serve(t, dir, settings...)
		b.produce("mqtt", "end", "--key", "home/boiler")

		ids := map[string]string{}
		for ids["end"] == "" {
			ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
			m, err := loader.Receive(ctx)
			cancel()
			if err != nil {
				t.Fatal(err)
			}

			reading := string(m.Payload())
			if first := ids[reading]; first != "" && first != m.Properties()["wayside"] {
				t.Errorf("%s: reading %s has the IDs %s and %s", option, reading, first, m.Properties()["wayside"])
			}

			ids[reading] = m.Properties()["wayside"]
		}

		b.wantHealth()
		b.stop()
	}
}

func TestBackupOfADamagedStoreDoesNotReplaceAGoodOne(t *testing.T) {
	t.Parallel()
	const payload = "three of them"
	flipBit := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(payload), []byte("thref of them")) }
	eraseStart := func(b []byte) []byte { return slices.Concat(make([]byte, 8192), b[8192:]) }

	for name, damage := range map[string]func(t *testing.T, dir string){
		"an unread message of a running broker": func(t *testing.T, dir string) {
			serve(t, dir, "--set", smallSegments)
			overwriteFiles(t, dir, "journal-*.seg", flipBit)
		},
		"a main file that a start has repaired": func(t *testing.T, dir string) {
			editFiles(t, dir, "wayside-*.db", eraseStart)
			serve(t, dir, "--set", smallSegments).stop()
			serve(t, dir, "--set", smallSegments)
		},
		"a message that store repair has given up": func(t *testing.T, dir string) {
			editFiles(t, dir, "journal-*.seg", flipBit)
			run(t, "", "store", "repair", dir).want(t, exit.OK, anything, anything)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := populatedDataDir(t)
			backups := t.TempDir()
			backUp := func(name string) result {
				return run(t, "", "backup", filepath.Join(backups, name), "--data", dir)
			}

			backUp("good.tar").want(t, exit.OK, anything, "")
			backUp("good.tar").want(t, exit.OK, anything, "")
			before := filesIn(backups)["good.tar"]

			damage(t, dir)
			backUp("good.tar").want(t, exit.Failure, "", "the store has been damaged")
			if left, _ := os.ReadDir(backups); len(left) != 1 || filesIn(backups)["good.tar"] != before {
				t.Errorf("the good backup has changed, or there are further files: %v", left)
			}

			// A backup with the same damage is no better than the next one.
			backUp("later.tar").want(t, exit.OK, anything, "")
			backUp("later.tar").want(t, exit.OK, anything, "")
		})
	}
}

func TestBackupWithoutTheDataDoesNotReplaceAFullOne(t *testing.T) {
	t.Parallel()
	dir := populatedDataDir(t)
	backups := t.TempDir()
	file := writeInto(t, t.TempDir(), "wayside.yaml", "edge: {id: pump-7}")
	backUp := func(name, data string, more ...string) result {
		args := []string{"backup", filepath.Join(backups, name), "-c", file, "--data", data}
		return run(t, "", append(args, more...)...)
	}

	backUp("older.tar", dir).want(t, exit.OK, anything, "")
	b := serve(t, dir, "--set", smallSegments)
	run(t, "", "produce", "pump", "-m", "four", "--url", b.url).want(t, exit.OK, anything, anything)
	b.stop()
	backUp("full.tar", dir).want(t, exit.OK, anything, "")
	before := filesIn(backups)["full.tar"]

	restore := func(name string) string {
		data := filepath.Join(t.TempDir(), "data")
		run(t, "", "restore", filepath.Join(backups, name), "--only", "data", "--data", data).
			want(t, exit.OK, anything, anything)

		return data
	}
	empty := filepath.Join(t.TempDir(), "data")
	serve(t, empty, "--set", smallSegments).stop()

	backUp("full.tar", dir, "--only", "config").want(t, exit.Failure, "", "which --only config leaves out")

	for _, other := range []string{empty, populatedDataDir(t), restore("older.tar")} {
		backUp("full.tar", other).want(t, exit.Failure, "", "has messages that this store has never had")
	}

	if left, _ := os.ReadDir(backups); len(left) != 2 || filesIn(backups)["full.tar"] != before {
		t.Errorf("the full backup has changed, or there are further files: %v", left)
	}

	// Each of these has all that its predecessor has.
	backUp("next.tar", dir, "--only", "config").want(t, exit.OK, anything, "")
	backUp("next.tar", dir, "--only", "config").want(t, exit.OK, anything, "")
	backUp("next.tar", empty).want(t, exit.OK, anything, "")
	backUp("next.tar", dir).want(t, exit.OK, anything, "")

	restored := restore("next.tar")
	serve(t, restored, "--set", smallSegments)
	backUp("next.tar", restored).want(t, exit.OK, anything, "")
}

// overwriteFiles is like editFiles, but does not truncate the files, which a broker may be using.
func overwriteFiles(t *testing.T, dir, match string, change func([]byte) []byte) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(dir, match))
	for _, path := range paths {
		content, readErr := os.ReadFile(path)
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if readErr != nil || err != nil {
			t.Fatal(readErr, err)
		}

		for i, b := range change(content) {
			if b != content[i] && err == nil {
				_, err = f.WriteAt([]byte{b}, int64(i))
			}
		}

		if closeErr := f.Close(); err != nil || closeErr != nil {
			t.Fatal(err, closeErr)
		}
	}
}

func TestBackupRepeatsOnlyAnAttemptThatLargeMessagesHaveSpoiled(t *testing.T) {
	t.Parallel()

	for retry, want := range map[string]struct{ code, attempts int }{"true": {exit.OK, 2}, "": {exit.Failure, 1}} {
		// The scripted broker fails in the middle of its first file, once.
		dir := t.TempDir()
		lock, err := os.Create(filepath.Join(dir, boltstore.LockFileName))
		if err != nil || syscall.Flock(int(lock.Fd()), syscall.LOCK_EX) != nil {
			t.Fatal("cannot lock the directory", err)
		}

		socket, err := net.Listen("unix", host.SocketPath(dir))
		if err != nil {
			t.Fatal(err)
		}

		var attempts atomic.Int64
		handle := func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Trailer", console.ErrorTrailer+", "+console.RetryTrailer)
			out := tar.NewWriter(w)
			_ = out.WriteHeader(&tar.Header{Name: "wayside.ids", Size: 2}) // the command reports a failed write
			if _, _ = out.Write([]byte("1")); attempts.Add(1) == 1 {
				w.Header().Set(console.ErrorTrailer, "it has failed")
				w.Header().Set(console.RetryTrailer, retry)
				return
			}

			_, _ = out.Write([]byte("2"))
			_ = out.Close()
		}
		server := &http.Server{Handler: http.HandlerFunc(handle), ReadHeaderTimeout: cmdtest.Timeout}

		var serving sync.WaitGroup
		serving.Go(func() { _ = server.Serve(socket) }) // it ends with ErrServerClosed
		run(t, "", "backup", filepath.Join(t.TempDir(), "b.tar"), "--data", dir).want(t, want.code, anything, anything)
		server.Close()
		serving.Wait()
		lock.Close()

		if got := int(attempts.Load()); got != want.attempts {
			t.Errorf("retry %q: %d attempts, want %d", retry, got, want.attempts)
		}
	}
}

func TestRestoreDiscardsTheQueuedCommandsOfARunningGatewayOnly(t *testing.T) {
	skipIfShort(t) // commands wait for the sensors after a start
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	mqtt := unusedAddress(t)
	settings := setFlags("listen.mqtt="+mqtt, "uplink.url="+cloud.url,
		`uplink.downlinks=[{from: commands, mqtt: "cmnd/#"}]`)
	connectRelay := func() *mqtttest.Client {
		persistent := mqtttest.Properties{mqtttest.SessionExpiry.Int(3600)}
		return mqtttest.Connect(t, mqtt, mqtttest.V5,
			mqtttest.Packet{Type: mqtttest.CONNECT, ClientID: "relay", Properties: persistent})
	}

	b := serve(t, dir, settings...)
	relay := connectRelay()
	relay.Subscribe("#", 1)
	relay.Disconnect()
	b.awaitDownlink(0)
	cloud.produce("commands", "toggle", "--key", "cmnd/relay")
	b.awaitDownlink(1)
	b.produce("mqtt", "21", "--key", "home/boiler")

	backups := t.TempDir()
	run(t, "", "backup", filepath.Join(backups, "running"), "--data", dir).want(t, exit.OK, anything, anything)
	b.stop()
	run(t, "", "backup", filepath.Join(backups, "stopped"), "--data", dir).want(t, exit.OK, anything, anything)

	for name, want := range map[string]string{"running": "21 end", "stopped": "toggle 21 end"} {
		run(t, "", "restore", filepath.Join(backups, name), "--data", dir, "--force").want(t, exit.OK, anything, "")
		b = serve(t, dir, settings...)
		b.produce("mqtt", "end", "--key", "home/boiler")

		var got []string
		for relay = connectRelay(); !slices.Contains(got, "end"); {
			got = append(got, relay.Receive().Payload)
		}

		status := run(t, "", "status", "--admin", b.admin).stdout
		if strings.Join(got, " ") != want || strings.Contains(status, "discarded by a restore") != (name == "running") {
			t.Errorf("%s: the relay has received %q, and the status is:\n%s", name, got, status)
		}

		relay.Disconnect()
		b.stop()
	}
}
