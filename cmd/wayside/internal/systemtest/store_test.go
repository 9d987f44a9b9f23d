package systemtest

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/command/store"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
)

// populatedDataDir is the data directory of a stopped broker with some messages.
func populatedDataDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	b := serve(t, dir, "--set", smallSegments)

	run(t, "", "produce", "pump", "-m", "one", "-m", "two", "-m", "three of them", "--url", b.url).want(t,
		exit.OK, anything, anything)
	b.stop()

	return dir
}

func TestStoreCommandsRejectUnusableDirectories(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	nothing := t.TempDir()
	b := serve(t, dir)
	defer b.stop()

	for _, name := range []string{"stat", "check", "repair", "compact"} {
		args := []string{"store", name, dir}
		run(t, "", args...).want(t, exit.InUse, "", "wayside: data directory is in use: "+dir+": locked by process ")
		args[2] = nothing
		run(t, "", args...).want(t, exit.Failure, "",
			"wayside: not a Wayside data directory: "+nothing+": specify the directory")
		args[2] = filepath.Join(nothing, "none")
		run(t, "", args...).want(t, exit.Failure, "",
			"wayside: cannot read the data directory: "+args[2]+": no such file or directory")
	}

	if names, err := os.ReadDir(nothing); err != nil || len(names) > 0 {
		t.Errorf("the commands left files: %v", names)
	}

	for _, args := range []string{"store chek x", "store stat", "store check a b", "store stat x -n -1"} {
		run(t, "", strings.Fields(args)...).want(t, exit.Usage, "", "wayside: ")
	}
}

func TestStoreStatCheckCompact(t *testing.T) {
	t.Parallel()
	dir := populatedDataDir(t)
	run(t, "", "store", "stat", dir).want(t, exit.OK, "persistent://public/default/pump, ", "")
	var r store.Report
	res := run(t, "", "store", "stat", dir, "--json", "-n", "1")
	err := json.Unmarshal([]byte(res.stdout), &r)
	if err != nil || r.Entries == 0 || r.Topics != 1 || len(r.Largest) != 1 || r.JournalBytes == 0 || r.Format == 0 ||
		len(r.RecoveryNotes) > 0 {
		t.Errorf("%v: %s", err, res.stdout)
	}

	run(t, "", "store", "check", dir).want(t, exit.OK, dir+": ok, 1 topic, ", "")
	run(t, "", "store", "repair", dir).want(t, exit.OK, dir+": nothing to repair, 1 topic, ", "")
	run(t, "", "store", "compact", dir).want(t, exit.OK, dir+": compacted from ", "")
	run(t, "", "store", "check", dir).want(t, exit.OK, "ok, 1 topic, ", "")
	b := serve(t, dir)
	run(t, "", "consume", "pump", "--from", "earliest", "-n", "3", "--url", b.url).want(t, exit.OK,
		"three of them", anything)
	b.stop()
}

// check detects a main file whose meta pages are zeroed, and repair quarantines it.
func TestStoreRepairQuarantinesADamagedFile(t *testing.T) {
	t.Parallel()
	dir := populatedDataDir(t)
	paths, err := filepath.Glob(filepath.Join(dir, "wayside-*.db"))
	if err != nil || len(paths) != 1 {
		t.Fatal(paths, err)
	}

	raw, err := os.ReadFile(paths[0])
	if err != nil {
		t.Fatal(err)
	}

	clear(raw[:8192])
	if err := os.WriteFile(paths[0], raw, 0o600); err != nil {
		t.Fatal(err)
	}

	res := run(t, "", "store", "check", dir)
	res.want(t, exit.Failure, "the main file is damaged: wayside-000001.db", "wayside: data directory is damaged: "+dir)
	if after, err := os.ReadFile(paths[0]); err != nil || !bytes.Equal(raw, after) {
		t.Error("check modified the file")
	}

	for _, args := range [][]string{
		{"store", "compact", dir},
		{"backup", filepath.Join(t.TempDir(), "b"), "--data", dir},
	} {
		run(t, "", args...).want(t, exit.Failure, "", "run wayside store repair first")
	}

	run(t, "", "store", "repair", dir).want(t, exit.OK, "was set aside as wayside-000001.damaged-", "")
	run(t, "", "store", "check", dir).want(t, exit.OK, "a damaged file was set aside: wayside-000001.damaged-", "")
	b := serve(t, dir)
	b.stop()
}

func TestStoreCommandsRunByRootPreserveTheOwner(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("requires root")
	}

	const owner = 1234
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, command := range []string{"compact", "repair"} {
		dir := populatedDataDir(t)
		must(os.Remove(filepath.Join(dir, "wayside.lock"))) // as in a restored backup
		if command == "repair" {
			cmdtest.WriteFile(t, filepath.Join(dir, "wayside-000001.db"), make([]byte, 1<<16))
		}

		paths, _ := filepath.Glob(filepath.Join(dir, "*"))
		for _, path := range append(paths, dir) {
			must(os.Chown(path, owner, owner))
		}

		unrelated := filepath.Join(dir, "notes.txt")
		cmdtest.WriteFile(t, unrelated, nil)

		run(t, "", "store", command, dir).want(t, exit.OK, anything, "")

		paths, _ = filepath.Glob(filepath.Join(dir, "*"))
		for _, path := range paths {
			var st syscall.Stat_t
			must(syscall.Stat(path, &st))
			want := uint32(owner)
			if path == unrelated {
				want = 0
			}

			if st.Uid != want {
				t.Errorf("after %s, %s belongs to user %d, want %d", command, filepath.Base(path), st.Uid, want)
			}
		}
	}
}

func TestDamageReportsNameAQueueByItsCurrentFilter(t *testing.T) {
	t.Parallel()
	const payload = "a reading that will be damaged"
	const queue = "the uplink queue of home/#"
	dir := filepath.Join(t.TempDir(), "data")
	serveRoute := func(filter, cloudURL string) *testBroker {
		return serve(t, dir, setFlags(smallSegments, "listen.mqtt="+anyPort, "edge.id=pump-7", "uplink.url="+cloudURL,
			`uplink.routes=[{mqtt: "`+filter+`", to: out}]`)...)
	}

	// The queue is created for one filter, and keeps its backlog through an edit.
	const offline = "pulsar://127.0.0.1:1"
	b := serveRoute("home/door", offline)
	run(t, "", "produce", "mqtt:home/door", "-m", payload, "--url", b.url).want(t, exit.OK, anything, anything)
	cmdtest.Eventually(t, "the journal has the reading and its copy in the queue", func() bool {
		journal, err := os.ReadFile(filepath.Join(dir, "journal-000001.seg"))
		return err == nil && bytes.Count(journal, []byte(payload)) >= 2
	})
	b.stop()
	serveRoute("home/#", offline).stop()

	for _, files := range []string{"wayside-*.db", "journal-*.seg"} {
		editFiles(t, dir, files, func(data []byte) []byte {
			return bytes.ReplaceAll(data, []byte(payload), bytes.ToUpper([]byte(payload)))
		})
	}

	reports := map[string]string{
		"store check":  run(t, "", "store", "check", dir).stdout,
		"store repair": run(t, "", "store", "repair", crashImage(t, dir)).stdout,
		"doctor":       run(t, "", "doctor", "--data", dir).stdout,
	}

	cloud := serve(t, filepath.Join(t.TempDir(), "cloud"), "--set", smallSegments)
	defer cloud.stop()

	b = serveRoute("home/#", cloud.url)
	defer b.stop()

	cmdtest.Eventually(t, "the status names the queue", func() bool {
		var status struct{ Disk console.DiskStatus }
		b.getJSON(console.StatusPath, &status)
		reports["status"] = string(marshal(t, status.Disk.LostByTopic))

		return strings.Contains(reports["status"], "the uplink queue")
	})

	for name, report := range reports {
		if !strings.Contains(report, queue) || strings.Contains(report, "home/door") {
			t.Errorf("%s does not name %s:\n%s", name, queue, report)
		}
	}
}
