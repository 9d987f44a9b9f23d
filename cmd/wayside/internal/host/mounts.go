package host

import (
	"os"
	"path/filepath"
	"strings"
)

// missingMount returns the mount point at or above path that is in /etc/fstab but not mounted. It
// returns "" if there is none or the mounts cannot be read.
func missingMount(path string) string {
	fstab, _ := os.ReadFile("/etc/fstab")
	mounted, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return ""
	}
	return findUnmounted(path, string(fstab), string(mounted))
}

// findUnmounted implements missingMount for two tables in fstab(5) format.
func findUnmounted(path, fstab, mounted string) string {
	if want := mountPointOf(path, fstab); want != "" && mountPointOf(want, mounted) != want {
		if resolved, err := filepath.EvalSymlinks(want); err != nil || mountPointOf(resolved, mounted) != resolved {
			return want
		}
	}
	return ""
}

// mountPointOf returns the nearest mount point of path in table, or "" for the root.
func mountPointOf(path, table string) (nearest string) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0][0] == '#' {
			continue
		}
		at := strings.TrimRight(strings.ReplaceAll(fields[1], `\040`, " "), "/")
		if strings.HasPrefix(path+"/", at+"/") && len(at) > len(nearest) {
			nearest = at
		}
	}
	return nearest
}
