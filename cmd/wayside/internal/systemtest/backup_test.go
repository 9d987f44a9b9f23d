package systemtest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
)

func TestRestoredDeviceHasItsFilesAndStartsQuietly(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "device")
	elsewhere := filepath.Join(dir, "access")
	data := filepath.Join(dir, "data")
	file := filepath.Join(dir, "wayside.yaml")
	archive := filepath.Join(t.TempDir(), "b.tar")
	runWithEnv(t, cmdtest.Env("HOME", dir), "", "init", "--dir", dir).want(t, exit.OK, anything, anything)
	if err := cmp.Or(os.Mkdir(elsewhere, 0o700), os.Chmod(elsewhere, 0o710)); err != nil {
		t.Fatal(err)
	}

	acl := writeInto(t, elsewhere, "acl", "pattern readwrite tele/%u/#\n")
	writeInto(t, dir, "wayside.yaml", filesIn(dir)["wayside.yaml"]+"mqtt: {acl_file: "+acl+"}\n")
	startBroker := func() *testBroker {
		return serveAsConfigured(t, data, "-c", file, "--set", "listen.admin_tls=127.0.0.1:0",
			"--set", "listen.mqtt_tls=127.0.0.1:0", "--set", "listen.mqtt=")
	}
	b := startBroker()
	run(t, "", "pub", "pump", "one", "-c", file).want(t, exit.OK, anything, anything)
	run(t, "", "backup", file, "-c", file).want(t, exit.Failure, "", "is not a backup")

	for range 2 {
		run(t, "", "backup", archive, "-c", file).want(t, exit.OK, "It holds secrets", "")
	}

	if info, err := os.Stat(archive); err != nil || info.Mode() != 0o600 {
		t.Error(info, err)
	}

	run(t, "", "produce", "pump", "-m", "later", "-c", file).want(t, exit.OK, anything, anything)
	run(t, "", "restore", archive, "--dir", dir, "--force").want(t, exit.InUse, "", "stop it before you restore")
	b.stop()
	run(t, "", "restore", archive, "--dir", dir).want(t, exit.Failure, "", "pass --force")

	files := filesIn(dir)
	for _, c := range []struct {
		name    string
		prepare func() error
		flags   []string
	}{
		{"over the old data", func() error { return nil }, []string{"--force"}},
		{"after an interrupted restore", func() error {
			err := os.Mkdir(file+host.RestoringSuffix, 0o700)
			run(t, "", "serve", "-c", file).want(t, exit.Failure, anything, "repeat wayside restore")
			return err
		}, []string{"--force"}},
		{"on an empty system", func() error { return os.RemoveAll(dir) }, nil},
		{"on a new installation", func() error {
			err := os.RemoveAll(data)
			serve(t, data).stop()
			writeInto(t, dir, "wayside.yaml", config.DefaultFile())
			return err
		}, nil},
	} {
		if err := c.prepare(); err != nil {
			t.Fatal(err)
		}

		run(t, "", append([]string{"restore", archive, "--dir", dir}, c.flags...)...).want(t, exit.OK,
			"Restored from the backup of ", "")
		key, err := os.Stat(filepath.Join(dir, "ca.key"))
		if err != nil || key.Mode() != 0o600 || !maps.Equal(files, filesIn(dir)) || filesIn(elsewhere)["acl"] == "" {
			t.Errorf("%s: the files differ: %v", c.name, slices.Sorted(maps.Keys(filesIn(dir))))
		}

		if info, err := os.Stat(elsewhere); err != nil || info.Mode().Perm() != 0o710 {
			t.Errorf("%s: the mode of a directory has changed: %v, %v", c.name, info, err)
		}

		b = startBroker()
		run(t, "", "consume", "pump", "-n", "1", "--from", "earliest", "-c", file).want(t, exit.OK, "one", anything)
		history := run(t, "", "history", "-c", file).stdout
		if !strings.Contains(history, "Restored from the backup of ") || strings.Contains(history, "gap") ||
			strings.Contains(history, "stopped") {
			t.Errorf("%s: history:\n%s", c.name, history)
		}

		b.stop()

		for line := range strings.Lines(b.stderr()) {
			isAboutMachine := strings.Contains(line, "data directory is on ") || strings.Contains(line, "clock")
			if (strings.Contains(line, `"WARN"`) || strings.Contains(line, `"ERROR"`)) && !isAboutMachine {
				t.Errorf("%s: %s", c.name, line)
			}
		}

		if !strings.Contains(b.stderr(), "Restored from the backup of ") {
			t.Errorf("%s: the log does not mention the restore", c.name)
		}

		run(t, "", "store", "stat", data).want(t, exit.OK, "public/default/pump, 1 entry", "")
	}
}

// withEntry returns a backup with one more entry and a correct checksum.
func withEntry(t *testing.T, backup []byte, h *tar.Header) []byte {
	t.Helper()
	var out bytes.Buffer
	r := tar.NewReader(bytes.NewReader(backup))
	w := tar.NewWriter(&out)
	for {
		next, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}

		if next.Name == "SHA256" {
			err = cmp.Or(w.WriteHeader(h), w.Flush())
			sum := sha256.Sum256(out.Bytes())
			err = cmp.Or(err, w.WriteHeader(next))
			fmt.Fprintf(w, "%x\n", sum)
			if err = cmp.Or(err, w.Close()); err != nil {
				t.Fatal(err)
			}

			return out.Bytes()
		}

		_ = w.WriteHeader(next) // a failure is returned again
		_, _ = io.Copy(w, r)
	}
}

func TestRestoreRefusesBadArchivesBeforeAnyChange(t *testing.T) {
	t.Parallel()
	data := populatedDataDir(t)
	outside := t.TempDir()
	archive := filepath.Join(t.TempDir(), "b.tar")
	run(t, "", "backup", archive, "--data", data).want(t, exit.OK, anything, "")
	good, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}

	before := filesIn(data)
	refuse := func(content []byte, reason string) {
		t.Helper()
		cmdtest.WriteFile(t, archive, content)
		run(t, "", "restore", archive, "--data", data, "--force").want(t, exit.Failure, "", reason)
		if !maps.Equal(before, filesIn(data)) || len(filesIn(outside)) > 0 {
			t.Fatal("a refused restore has changed files")
		}
	}
	refuse(nil, "not a backup")

	for _, at := range []int{512, 600, len(good) / 2, len(good) - 2048, len(good) - 1024, len(good) - 1} {
		refuse(good[:at], "damaged or incomplete")
		flipped := bytes.Clone(good)
		flipped[at] ^= 1
		refuse(flipped, "damaged or incomplete")
	}

	for _, h := range []*tar.Header{
		{Name: outside + "/x"},
		{Name: "files" + outside + "/x"},
		{Name: "files/../x"},
		{Name: "data/../wayside.ids"},
		{Name: "data/notes"},
		{Name: "data/wayside-000009.db", Typeflag: tar.TypeSymlink, Linkname: outside + "/x"},
	} {
		refuse(withEntry(t, good, h), "it contains ")
	}
}

func TestRestoreKeepsAGeneratedEdgeIDOnAnotherMachine(t *testing.T) {
	t.Parallel()
	data := filepath.Join(t.TempDir(), "data")
	archive := filepath.Join(t.TempDir(), "b.tar")
	edgeID := func(dir string) string {
		b := serve(t, dir, "--set", "uplink.url=pulsar://"+unusedAddress(t))
		defer b.stop()

		return regexp.MustCompile(`"edge_id":"[^"]+"`).FindString(b.stderr())
	}
	want := edgeID(data)
	o := boltstore.DefaultOptions()
	o.Path = data
	store, err := boltstore.Open(o)
	if err != nil {
		t.Fatal(err)
	}

	err = cmp.Or(host.StoreValue(store, "cmd/machine", "another board\nanother system"), store.Close())
	if err != nil {
		t.Fatal(err)
	}

	restored := filepath.Join(t.TempDir(), "data")
	run(t, "", "backup", archive, "--data", data).want(t, exit.OK, anything, "")
	run(t, "", "restore", archive, "--data", restored).want(t, exit.OK, anything, "")
	if got := edgeID(restored); got != want || want == "" {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBackupOfOnlyTheConfigurationRestoresNoData(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	archive := filepath.Join(t.TempDir(), "b.tar")
	text := "storage: {path: " + data + "}\n"
	file := writeInto(t, dir, "wayside.yaml", text)
	if err := os.Rename(populatedDataDir(t), data); err != nil {
		t.Fatal(err)
	}

	run(t, "", "backup", archive, "-c", file, "--only", "data").want(t, exit.Usage, "", "expected config")
	run(t, "", "backup", archive, "--data", data, "--only", "config").want(t, exit.Usage, "", "no configuration file")
	run(t, "", "backup", archive, "-c", file, "--only", "config").want(t, exit.OK, "It holds secrets", "")
	if info, err := os.Stat(archive); err != nil || info.Size() > 16<<10 {
		t.Fatal("the backup is missing or large:", info, err)
	}

	before := filesIn(data)
	writeInto(t, dir, "wayside.yaml", text+"# An edit.\n")
	restore := []string{"restore", archive, "--dir", dir, "--force"}
	run(t, "", append(restore, "--only", "data")...).want(t, exit.Failure, "", "it has only the configuration")
	run(t, "", append(restore, "--discard-queued")...).want(t, exit.OK, "The data was not changed.", "")
	if filesIn(dir)["wayside.yaml"] != text || !maps.Equal(before, filesIn(data)) {
		t.Error("the restore has kept the edit, or has changed the data")
	}
}

func TestConfigurationOnANewCardTellsTheCloudOfARestore(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct{ hasStore, hasTopic, hasMessage, isRunning bool }{
		"no store":                   {},
		"a new installation":         {hasStore: true},
		"a running new installation": {hasStore: true, isRunning: true},
		"an unused topic":            {hasStore: true, hasTopic: true}, // as after wayside init
		"a running unused topic":     {hasStore: true, hasTopic: true, isRunning: true},
		"the gateway's store":        {hasStore: true, hasTopic: true, hasMessage: true},
		"the running gateway":        {hasStore: true, hasTopic: true, hasMessage: true, isRunning: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := serve(t, t.TempDir())
			gaps := newConsumer(t, cloud.client(), "wayside.gaps", "loader")

			dir := t.TempDir()
			data := filepath.Join(dir, "data")
			archive := filepath.Join(t.TempDir(), "b.tar")
			file := writeInto(t, dir, "wayside.yaml", "edge: {id: pump-7}\nstorage: {path: "+data+"}\n"+
				"uplink: {url: \""+cloud.url+"\", routes: [{from: in, to: out}]}\n")
			serve(t, data).stop()
			run(t, "", "backup", archive, "-c", file, "--only", "config").want(t, exit.OK, anything, "")
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}

			var earlier *testBroker
			if c.hasStore {
				if err := os.Mkdir(dir, 0o700); err != nil {
					t.Fatal(err)
				}

				earlier = serve(t, data)
				if c.hasTopic {
					createSubscription(t, earlier, "in", "display")
				}

				if c.hasMessage {
					run(t, "", "produce", "local", "-m", "21", "--url", earlier.url).
						want(t, exit.OK, anything, anything)
				}

				if !c.isRunning {
					earlier.stop()
				}
			}

			run(t, "", "restore", archive, "--dir", dir).want(t, exit.OK, anything, "")
			if c.isRunning {
				earlier.stop()
			}

			for range 2 {
				b := serve(t, data, "-c", file)
				run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)
				b.wantHealth()
				b.stop()
			}

			publish(t, newProducer(t, cloud.client(), producerOptions("wayside.gaps")), "end")
			if !c.hasMessage {
				const start = `{"edge":"pump-7","reason":"restored","started":"`
				if got := receive(t, gaps, 1)[0]; !strings.HasPrefix(got, start) {
					t.Fatalf("got %s, want the record of a restore without a backup", got)
				}
			}

			if got := receive(t, gaps, 1)[0]; got != "end" {
				t.Errorf("got the unexpected record %s", got)
			}
		})
	}
}

func TestExpectedRepeatsOfARestoreLeaveTheGatewayHealthy(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	settings := setFlags("edge.id=pump-7", "listen.mqtt=127.0.0.1:0", "uplink.url="+cloud.url,
		`uplink.routes=[{from: in, to: out}, {mqtt: "home/#", to: readings}]`)
	original := t.TempDir()
	archive := filepath.Join(t.TempDir(), "b.tar")

	b := serve(t, original, settings...)
	run(t, "", "uplink", "pause", "--admin", b.admin).want(t, exit.OK, anything, anything)
	run(t, "1\n2\n", "produce", "in", "--url", b.url).want(t, exit.OK, "2 confirmed", "")
	run(t, "3\n", "produce", "mqtt", "--key", "home/boiler", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
	b.stop()
	run(t, "", "backup", archive, "--data", original).want(t, exit.OK, anything, anything)

	forward := func(dir string) *testBroker {
		b := serve(t, dir, settings...)
		run(t, "", "uplink", "resume", "--admin", b.admin).want(t, exit.OK, anything, anything)
		run(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.OK, anything, anything)

		return b
	}

	for _, startsWithoutUplink := range []bool{false, true} {
		restored := t.TempDir()
		run(t, "", "restore", archive, "--data", restored).want(t, exit.OK, anything, anything)
		if startsWithoutUplink {
			serve(t, restored, setFlags("edge.id=pump-7")...).stop()
		}

		b = forward(restored)
		run(t, "", "status", "--json", "--admin", b.admin).want(t, exit.OK,
			`"code":"uplink_possible_duplicates","severity":"info","message":"3 messages`, "")
		b.stop()
	}

	// Nobody has announced a copy, and its original may still run.
	forward(crashImage(t, original)).wantHealth("uplink_possible_duplicates")
}

func TestRestoreLeavesExactlyTheDropInsOfItsBackup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	dropIns := filepath.Join(dir, "wayside.d")
	without := filepath.Join(t.TempDir(), "without.tar")
	with := filepath.Join(t.TempDir(), "with.tar")
	file := writeInto(t, dir, "wayside.yaml", "storage: {path: "+data+"}\n")
	if err := os.Rename(populatedDataDir(t), data); err != nil {
		t.Fatal(err)
	}

	run(t, "", "backup", without, "-c", file).want(t, exit.OK, anything, "")

	if err := os.Mkdir(dropIns, 0o755); err != nil {
		t.Fatal(err)
	}

	token := writeInto(t, dir, "cloud.token", "secret\n")
	writeInto(t, dropIns, "empty.yaml", "")
	writeInto(t, dropIns, "site.yaml", "uplink: {url: 'pulsar+ssl://localhost', auth: {token_file: "+token+"}}\n")
	saved := filesIn(dropIns)
	run(t, "", "backup", with, "-c", file, "--only", "config").want(t, exit.OK, anything, "")

	if err := cmp.Or(os.RemoveAll(dropIns), os.Remove(token)); err != nil {
		t.Fatal(err)
	}

	run(t, "", "restore", with, "--dir", dir).want(t, exit.OK, "site.yaml", "")
	if !maps.Equal(saved, filesIn(dropIns)) || filesIn(dir)["cloud.token"] == "" {
		t.Fatalf("a drop-in or the file that it names is missing: %v", filesIn(dropIns))
	}

	writeInto(t, dropIns, "later.yaml", "limits: {memory: 64MiB}\n")
	run(t, "", "restore", with, "--dir", dir).want(t, exit.Failure, "", "later.yaml (not in the backup")
	run(t, "", "restore", without, "--dir", dir, "--only", "data", "--force").want(t, exit.OK, anything, "")
	run(t, "", "restore", with, "--dir", dir, "--force").want(t, exit.OK, "later.yaml (removed)", "")
	if !maps.Equal(saved, filesIn(dropIns)) {
		t.Errorf("the drop-ins are %v, want %v", filesIn(dropIns), saved)
	}

	writeInto(t, dropIns, "notes.txt", "not a drop-in")
	run(t, "", "restore", without, "--dir", dir, "--force").want(t, exit.OK, "site.yaml (removed)", "")
	if left := slices.Collect(maps.Keys(filesIn(dropIns))); !slices.Equal(left, []string{"notes.txt"}) {
		t.Errorf("a backup without drop-ins has left %v", left)
	}

	// A restore changes nothing behind a link, so it cannot give these drop-ins the state of either backup.
	shared := t.TempDir()
	writeInto(t, shared, "site.yaml", "")
	if err := cmp.Or(os.RemoveAll(dropIns), os.Symlink(shared, dropIns)); err != nil {
		t.Fatal(err)
	}

	for _, archive := range []string{with, without} {
		run(t, "", "restore", archive, "--dir", dir, "--force").want(t, exit.Failure, "", "behind a link")
	}
}
