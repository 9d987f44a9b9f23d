package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// A cgroup limits the memory of its processes, including their page cache. A nil cgroup has no
// effect.
type cgroup struct{ dir string }

// newCgroup creates a memory cgroup, which usually requires root.
func newCgroup(limit int64) (*cgroup, error) {
	const root = "/sys/fs/cgroup"
	name := fmt.Sprintf("wayside-bench-%d", os.Getpid())
	dir := filepath.Join(root, name)
	file := "memory.max"
	if _, err := os.Stat(root + "/memory/memory.limit_in_bytes"); err == nil { // cgroup v1
		dir = filepath.Join(root, "memory", name)
		file = "memory.limit_in_bytes"
	}

	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}

	c := &cgroup{dir: dir}
	if err := os.WriteFile(filepath.Join(dir, file), []byte(strconv.FormatInt(limit, 10)), 0o644); err != nil {
		c.remove()
		return nil, err
	}

	return c, nil
}

// wrap returns a command that runs the given command in the cgroup.
func (c *cgroup) wrap(command []string) []string {
	if c == nil {
		return command
	}

	return append([]string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(c.dir, "cgroup.procs")}, command...)
}

// remove deletes the cgroup, which must be empty.
func (c *cgroup) remove() {
	if c != nil {
		_ = os.Remove(c.dir)
	}
}
