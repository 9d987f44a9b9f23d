package gateway

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
)

// cgroupMiB is the memory limit that docs/operations/sizing.md recommends for a container or a systemd unit.
const cgroupMiB = 2*memoryMiB + 64

// A cgroup limits the memory of its processes, including their page cache.
type cgroup struct {
	dir       string
	limitFile string
	swapFile  string // writing 0 turns swapping off
	oomFile   string // it has the line "oom_kill N"
}

// confine returns a command that runs the given one in a new cgroup of the documented size. The test fails if the
// kernel kills a process there. If the machine allows no such cgroup, confine logs that and returns the command as is.
func (s *site) confine(command ...string) []string {
	if s.diskMiB == 0 && isTmpfs(s.data) {
		s.logf("NOT CHECKED: survival in a cgroup, because %s is in memory; set TMPDIR to a disk", s.data)
		return command
	}

	limitMiB := cgroupMiB + s.diskMiB // a small disk is a tmpfs, whose files the cgroup counts and cannot reclaim
	c, err := newCgroup(limitMiB)
	if err != nil {
		s.logf("NOT CHECKED: survival in a cgroup, because none can be created: %v", err)
		return command
	}

	s.logf("the broker runs in a cgroup of %d MiB", limitMiB)
	s.t.Cleanup(func() {
		s.check(c.checkNoKills())
		s.check(os.Remove(c.dir))
	})

	return append([]string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(c.dir, "cgroup.procs")}, command...)
}

func isTmpfs(path string) bool {
	const tmpfsMagic = 0x01021994 // see statfs(2)
	var fs syscall.Statfs_t
	return syscall.Statfs(path, &fs) == nil && fs.Type == tmpfsMagic
}

// newCgroup creates a memory cgroup, which usually requires root. With cgroup v1 it is a child of the test's own. With
// v2 it is a child of the root, because no other cgroup can have both processes and limited children.
func newCgroup(limitMiB int) (cgroup, error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return cgroup{}, err
	}

	parent := "/sys/fs/cgroup"
	c := cgroup{limitFile: "memory.max", swapFile: "memory.swap.max", oomFile: "memory.events"}
	if v1 := regexp.MustCompile(`(?m)^\d+:memory:(.*)$`).FindSubmatch(own); v1 != nil {
		parent = filepath.Join(parent, "memory", string(v1[1]))
		c = cgroup{limitFile: "memory.limit_in_bytes", swapFile: "memory.swappiness", oomFile: "memory.oom_control"}
	}

	if c.dir, err = os.MkdirTemp(parent, "wayside-gateway-"); err != nil {
		return cgroup{}, err
	}

	if err := c.write(c.limitFile, limitMiB<<20); err != nil {
		return cgroup{}, errors.Join(err, os.Remove(c.dir))
	}

	_ = c.write(c.swapFile, 0) // a kernel without swap lacks the file

	return c, nil
}

// write sets an existing control file.
func (c cgroup) write(name string, value int) error {
	f, err := os.OpenFile(filepath.Join(c.dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}

	_, err = f.WriteString(strconv.Itoa(value))

	return errors.Join(err, f.Close())
}

// checkNoKills returns an error if the kernel has killed a process of the cgroup for lack of memory.
func (c cgroup) checkNoKills() error {
	events, err := os.ReadFile(filepath.Join(c.dir, c.oomFile))
	if regexp.MustCompile(`(?m)^oom_kill [1-9]`).Match(events) {
		return fmt.Errorf("the kernel killed the broker at the memory limit of its cgroup: %q", events)
	}

	return err
}
