package main

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
)

// A running broker makes a backup of what it holds, on which another one serves.
func TestBackupOfARunningBroker(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	command(t, "", "produce", "pump", "-m", "one", "--url", b.url).want(t, exit.OK, anything, anything)
	dir := t.TempDir()
	target := filepath.Join(dir, "b")
	backup := []string{"store", "backup", "--admin", b.admin, "--to"}
	command(t, "", append(backup, target)...).want(t, exit.OK, target+": backup of the broker at "+b.admin, "")
	command(t, "", append(backup, target)...).want(t, exit.Failure, "", "it is not empty")
	command(t, "", append(backup, "b")...).want(t, exit.Usage, "", "write an absolute path")
	command(t, "", append(backup, target, "x")...).want(t, exit.Usage, "", "takes flags only")
	command(t, "", "store", "check", target).want(t, exit.OK, "sound, 1 topic, ", "")
	command(t, "", "produce", "pump", "-m", "two", "--url", b.url).want(t, exit.OK, anything, anything)

	other := serve(t, target)
	o := command(t, "", "consume", "pump", "--from", "earliest", "-n", "1", "--url", other.url)
	o.want(t, exit.OK, "one", anything)
	if strings.Contains(o.stdout, "two") {
		t.Error("the backup has what came later")
	}
	other.end()

	slow := start(t, cmdtest.Env(), append(backup, filepath.Join(dir, "slow"), "--rate", "1")...)
	status := func() (s admin.BackupStatus) {
		response, err := http.Get(b.admin + admin.BackupPath)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if err := json.NewDecoder(response.Body).Decode(&s); err != nil {
			t.Fatal(err)
		}
		return s
	}
	until := func(running bool) {
		t.Helper()
		for end := time.Now().Add(cmdtest.Timeout); (status().State == admin.BackupRunning) != running; {
			if time.Now().After(end) {
				t.Fatalf("still %+v", status())
			}
		}
	}
	until(true)
	command(t, "", append(backup, filepath.Join(dir, "c"))...).want(t, exit.Failure, "", "Another backup is under way")
	slow.signals <- syscall.SIGTERM
	if code := slow.wait(); code != exit.Failure || !strings.Contains(slow.stderr(), "backup was given up") {
		t.Errorf("exit %d: %s", code, slow.stderr())
	}
	until(false)
	if names, err := os.ReadDir(dir); err != nil || len(names) != 1 {
		t.Errorf("%v is left, %v", names, err)
	}

	// One that is under way does not keep the broker from its stop.
	_ = start(t, cmdtest.Env(), append(backup, filepath.Join(dir, "late"), "--rate", "1")...)
	until(true)
	b.end()
	if names, err := os.ReadDir(dir); err != nil || len(names) != 1 {
		t.Errorf("%v is left, %v", names, err)
	}
	command(t, "", append(backup, target)...).want(t, exit.Unreachable, "", "broker not reachable")
}

// A signal that comes while the broker is asked for a backup gives it up too.
func TestBackupGivenUpAtOnce(t *testing.T) {
	var asked []string
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked = append(asked, r.Method)
		json.NewEncoder(w).Encode(admin.BackupStatus{State: admin.BackupRunning, To: "/b"})
	}))
	defer broker.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := (&Main{}).backupRunning(ctx, adminclient.New(broker.URL, adminclient.Credentials{}), admin.BackupRequest{To: "/b"})
	if got := strings.Join(asked, " "); got != "POST DELETE" || err == nil {
		t.Errorf("the broker was asked %q, then %v", got, err)
	}
}
