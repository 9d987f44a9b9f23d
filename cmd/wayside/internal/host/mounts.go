package host

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/exit"
)

// CheckVolume returns an error if path holds no store and belongs on a volume that is not mounted. Mounting the volume
// would hide a store that is created there. The exit code is not that of a configuration error, so a supervisor
// retries.
func CheckVolume(path string) error {
	mountPoint := missingMount(path)
	if mountPoint == "" {
		return nil
	}

	inspection, err := fsck.Inspect(path)
	if err == nil {
		_ = inspection.Close() // nothing was written
	}

	if !errors.Is(err, fsck.ErrNoStore) && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, os.ErrPermission) {
		return nil
	}

	return exit.New(exit.Failure, "volume of the data directory is not mounted", mountPoint,
		"no store is created in "+path+"; mount the volume, or remove it from /etc/fstab")
}

// missingMount returns the mount point at or above path that is in /etc/fstab but not mounted. It
// returns "" if there is none or the mounts cannot be read.
func missingMount(path string) string {
	fstab, _ := os.ReadFile("/etc/fstab")
	mountInfo, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return ""
	}

	return findUnmounted(path, string(fstab), string(mountInfo))
}

// findUnmounted implements missingMount for tables in the formats of fstab(5) and proc_pid_mountinfo(5).
func findUnmounted(path, fstab, mountInfo string) string {
	path = resolve(path, maxLinks)
	nearest := ""
	for line := range strings.Lines(fstab) {
		fields := strings.Fields(line)
		hasMountPoint := len(fields) >= 2 && fields[0][0] != '#' && filepath.IsAbs(fields[1])
		if !hasMountPoint || fields[0] == fields[1] {
			continue
		}

		at := resolve(unescapePath(fields[1]), maxLinks)
		if strings.HasPrefix(path+"/", at+"/") && len(at) > len(nearest) { // never true for the root
			nearest = at
		}
	}

	if isMounted(nearest, mountInfo) {
		return ""
	}

	return nearest
}

// isMounted reports whether a volume is mounted at path. A directory that is bound to itself does not count: systemd
// does that with each writable directory of a service.
func isMounted(path, mountInfo string) bool {
	type mount struct{ parent, device, root, at string }
	mounts := map[string]mount{}
	for line := range strings.Lines(mountInfo) {
		if f := strings.Fields(line); len(f) >= 5 {
			mounts[f[0]] = mount{parent: f[1], device: f[2], root: unescapePath(f[3]), at: unescapePath(f[4])}
		}
	}

	for _, m := range mounts {
		parent := mounts[m.parent]
		covered := filepath.Join(parent.root, strings.TrimPrefix(m.at, parent.at))
		if boundToItself := m.device == parent.device && m.root == covered; m.at == path && !boundToItself {
			return true
		}
	}

	return false
}

func unescapePath(field string) string { return strings.ReplaceAll(field, `\040`, " ") }

// maxLinks bounds a chain of symbolic links, which may be a loop.
const maxLinks = 8

// resolve returns the absolute form of path without symbolic links. Neither path nor the target of a link need exist.
func resolve(path string, links int) string {
	path, _ = filepath.Abs(path) // without a working directory, the result is ""
	if path == "" || path == "/" {
		return path
	}

	dir := resolve(filepath.Dir(path), links)
	path = filepath.Join(dir, filepath.Base(path))
	target, err := os.Readlink(path)
	if err != nil || links == 0 {
		return path
	}

	if !filepath.IsAbs(target) {
		target = filepath.Join(dir, target)
	}

	return resolve(target, links-1)
}
