package harness

import (
	"fmt"
	"os/exec"
	"testing"
)

// SmallDisk returns the path of a file system of the given size. It lasts until the test ends, and needs no privileges.
func SmallDisk(t *testing.T, mebibytes int) string {
	dir := t.TempDir()
	holder := exec.Command("unshare", "-rm", "sh", "-c", `mount -t tmpfs -o size="$1"m small "$0" && echo && exec cat`,
		dir, fmt.Sprint(mebibytes))
	in, err := holder.StdinPipe()
	Must(t, err)
	out, err := holder.StdoutPipe()
	Must(t, err)
	Must(t, holder.Start())
	t.Cleanup(func() {
		in.Close()
		_ = holder.Wait() // a failed mount is reported below
	})
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatalf("cannot mount a tmpfs: %v", err)
	}

	return fmt.Sprintf("/proc/%d/root%s", holder.Process.Pid, dir)
}
