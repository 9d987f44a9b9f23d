package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/edgetest"
)

// asProgram is the environment variable that makes the test binary run main.
const asProgram = "RUN_AS_WAYSIDE"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}

	os.Exit(m.Run())
}

// runProgram runs wayside in a process of its own, and stops it if it logs that it is ready.
func runProgram(t *testing.T, args ...string) (code int, output string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), cmdtest.Timeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = []string{asProgram + "=1"}
	pipe, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; err == nil {
		err = cmd.Start()
	}

	if err != nil {
		t.Fatal(err)
	}

	for lines := bufio.NewScanner(pipe); lines.Scan(); {
		output += lines.Text() + "\n"
		if strings.Contains(lines.Text(), `"msg":"ready"`) {
			_ = cmd.Process.Signal(syscall.SIGTERM)
		}
	}

	_ = cmd.Wait() // the exit code is returned

	return cmd.ProcessState.ExitCode(), output
}

func TestNoStoreIsCreatedWhereAVolumeIsMissing(t *testing.T) {
	edgetest.OnSmallDisk(t, 256<<20, func(t *testing.T, volume string) { // it has a mount namespace of its own
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		fstab := volume + ".fstab"
		link := volume + ".link"
		below := filepath.Join(volume, "wayside")
		listed := []byte("LABEL=data " + volume + " ext4 nofail 0 2\n")
		must(os.Mkdir(volume, 0o750))
		must(os.Symlink(below, link))
		cmdtest.WriteFile(t, fstab, listed)
		if err := unix.Mount(fstab, "/etc/fstab", "", unix.MS_BIND, ""); err != nil {
			t.Skip("cannot replace /etc/fstab: ", err)
		}

		defer func() { must(unix.Unmount("/etc/fstab", 0)) }()

		serve := func(path string) []string {
			return []string{
				"serve", "--data", path, "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0",
				"--set", "log.format=json",
			}
		}
		wantRefusal := func(args ...string) {
			t.Helper()
			code, output := runProgram(t, args...)
			if code == exit.OK || (args[0] == "serve" && code != exit.Failure) ||
				!strings.Contains(output, "is not mounted: "+volume) {
				t.Errorf("%q: exit %d, want a refusal that names the volume:\n%s", args, code, output)
			}

			if files, _ := os.ReadDir(volume); len(files) > 0 {
				t.Fatalf("%q has created %v", args, files)
			}
		}
		wantStart := func(warning bool) {
			t.Helper()
			code, output := runProgram(t, serve(below)...)
			if code != exit.OK || strings.Contains(output, "not mounted") != warning {
				t.Errorf("exit %d, want a start with warning = %v:\n%s", code, warning, output)
			}
		}

		for _, path := range []string{volume, below, filepath.Join(below, "data"), link} {
			wantRefusal(serve(path)...)
		}

		wantRefusal("init", "--dir", below)
		wantRefusal("doctor", "--data", below)
		wantRefusal("config", "check", "--data", below)

		must(unix.Mount(volume, volume, "", unix.MS_BIND, "")) // as systemd does for ReadWritePaths
		wantRefusal(serve(below)...)
		must(unix.Unmount(volume, 0))

		must(unix.Mount("volume", volume, "tmpfs", 0, ""))
		must(unix.Mount(volume, volume, "", unix.MS_BIND, ""))
		wantStart(false)
		must(unix.Unmount(volume, 0))
		must(unix.Unmount(volume, 0))
		wantRefusal(serve(below)...)

		cmdtest.WriteFile(t, fstab, nil)
		wantStart(false)
		cmdtest.WriteFile(t, fstab, listed)
		wantStart(true)
	})
}
