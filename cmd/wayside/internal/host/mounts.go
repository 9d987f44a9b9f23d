package host

import (
	"os"
	"path/filepath"
	"strings"
)

// missingMount is a place at or above a path where the machine means to have a volume, and has
// none; "" if there is no such place, or no way to tell.
func missingMount(path string) string {
	fstab, _ := os.ReadFile("/etc/fstab")
	mounted, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return ""
	}
	return findUnmounted(path, string(fstab), string(mounted))
}

// findUnmounted compares two tables in the form of fstab(5).
func findUnmounted(path, fstab, mounted string) string {
	if want := mountPointOf(path, fstab); want != "" && mountPointOf(want, mounted) != want {
		if real, err := filepath.EvalSymlinks(want); err != nil || mountPointOf(real, mounted) != real {
			return want
		}
	}
	return ""
}

// mountPointOf is the nearest one, "" for the root.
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
