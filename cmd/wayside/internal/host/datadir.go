package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
)

// DataDir is a directory that was found usable. Nothing in it has been touched.
type DataDir struct {
	Path         string // absolute
	Exists       bool
	FileSystem   string
	Free         int64       // bytes that this process may use
	Capacity     int64       // bytes of the whole file system
	Volatile     bool        // gone after a reboot
	foreignOwner string      // its owner, if that is somebody else
	unmounted    string      // a place above it that lacks its volume, "" for none
	Opened       fs.FileInfo // what the store was opened in, nil before that
	CloneWarning string      // what to do about it as a copy, "" for nothing
}

// UserDataDir returns the data directory of an ordinary user who cannot use the system-wide one,
// following the XDG Base Directory Specification. It returns "" for root and for anyone who owns
// system or may write to it, so that a fault there never switches a broker to an empty store.
func UserDataDir(system string, uid int, env func(string) (string, bool)) string {
	info, err := os.Stat(system)
	if uid == 0 || err == nil && (ownerOf(info) == uid || !errors.Is(unix.Access(system, unix.W_OK), fs.ErrPermission)) {
		return ""
	}
	if base, _ := env("XDG_DATA_HOME"); filepath.IsAbs(base) {
		return filepath.Join(base, "wayside")
	}
	if home, _ := env("HOME"); filepath.IsAbs(home) && filepath.Clean(home) != system {
		return filepath.Join(home, ".local", "share", "wayside")
	}
	return ""
}

// InspectDataDir finds out whether the directory can be used, or made, without
// touching anything.
func InspectDataDir(path string) (DataDir, error) {
	full, err := filepath.Abs(path)
	if err != nil {
		return DataDir{}, exit.New(exit.Failure, "cannot use the data directory", path, err.Error())
	}
	d := DataDir{Path: full, unmounted: missingMount(full)}
	info, err := os.Stat(full)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return d, d.inspectParent()
	case err != nil:
		return d, exit.New(exit.Failure, "cannot use the data directory", full, exit.OSReason(err))
	case !info.IsDir():
		return d, exit.New(exit.Failure, "data directory is a file", full, "name a directory with --data or storage.path")
	}
	d.Exists = true
	if err := unix.Access(full, unix.R_OK|unix.W_OK|unix.X_OK); err != nil {
		return d, exit.New(exit.Failure, "cannot write to the data directory", full, permissionAdvice(err, full, info, "run wayside as that user"))
	}
	d.foreignOwner = foreignOwner(info)
	return d, d.StatFileSystem(full)
}

// inspectParent is for a directory that does not exist yet.
func (d *DataDir) inspectParent() error {
	parent := filepath.Dir(d.Path)
	info, err := os.Stat(parent)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return exit.New(exit.Failure, "parent of the data directory is missing", parent, "make it, or mount what belongs there")
	case err != nil:
		return exit.New(exit.Failure, "cannot use the data directory", d.Path, exit.OSReason(err))
	case !info.IsDir():
		return exit.New(exit.Failure, "parent of the data directory is a file", parent, "name another directory with --data or storage.path")
	}
	if err := unix.Access(parent, unix.W_OK|unix.X_OK); err != nil {
		return exit.New(exit.Failure, "cannot make the data directory", d.Path, permissionAdvice(err, parent, info, "create "+d.Path+" as root and give it to this user"))
	}
	return d.StatFileSystem(parent)
}

// permissionAdvice says what to do about a refusal of the file system at a directory. advice applies if
// another user owns it.
func permissionAdvice(err error, directory string, info fs.FileInfo, advice string) string {
	if errors.Is(err, syscall.EROFS) {
		return "the file system is mounted read-only, mount it writable"
	}
	owner, what := ownerOf(info), advice
	if owner == os.Geteuid() {
		what = "change its mode"
	}
	return fmt.Sprintf("%s belongs to user %d with mode %v, wayside runs as user %d: %s, or name another directory with --data",
		directory, owner, info.Mode().Perm(), os.Geteuid(), what)
}

func ownerOf(info fs.FileInfo) int {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid)
	}
	return -1
}

// foreignOwner is the user to whom the directory belongs if that is not ours: root may
// write there, but the files it makes shut the owner out.
func foreignOwner(info fs.FileInfo) string {
	if owner := ownerOf(info); owner >= 0 && owner != os.Geteuid() {
		return strconv.Itoa(owner)
	}
	return ""
}

func (d *DataDir) StatFileSystem(at string) error {
	var st unix.Statfs_t
	if err := unix.Statfs(at, &st); err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", d.Path, exit.OSReason(err))
	}
	d.Free = int64(st.Bavail) * int64(st.Bsize)
	d.Capacity = int64(st.Blocks) * int64(st.Bsize)
	d.FileSystem, d.Volatile = fileSystemName(int64(st.Type))
	return nil
}

// fileSystemName knows those that edge devices have; volatile ones lose everything
// with the power.
func fileSystemName(magic int64) (name string, volatile bool) {
	names := map[int64]string{
		unix.EXT4_SUPER_MAGIC: "ext4", unix.BTRFS_SUPER_MAGIC: "btrfs", unix.XFS_SUPER_MAGIC: "xfs", unix.F2FS_SUPER_MAGIC: "f2fs",
		unix.NFS_SUPER_MAGIC: "nfs", unix.MSDOS_SUPER_MAGIC: "vfat", unix.FUSE_SUPER_MAGIC: "fuse", unix.V9FS_MAGIC: "9p",
		0x2fc12fc1: "zfs", 0x24051905: "ubifs",
	}
	unstable := map[int64]string{unix.TMPFS_MAGIC: "tmpfs", 0x858458f6: "ramfs", unix.OVERLAYFS_SUPER_MAGIC: "overlay"}
	magic &= 0xffffffff // the kernel's type is signed and 32 bits wide on some machines
	if name, ok := unstable[magic]; ok {
		return name, true
	}
	if name, ok := names[magic]; ok {
		return name, false
	}
	return fmt.Sprintf("file system 0x%x", magic), false
}

// Warnings are what may lose data later, though everything works now.
func (d *DataDir) Warnings() []string {
	list := []string{}
	for _, p := range d.Problems() {
		list = append(list, p.Message)
	}
	return list
}

// Problems returns the health problems of the directory. A placement that may be intended does
// not degrade health.
func (d *DataDir) Problems() (l edge.Problems) {
	const risk, misplaced = "data_dir_risk", "data_dir_misplaced"
	if d.Volatile {
		l.Add(risk, edge.SeverityInfo, "data directory is on %s: everything in it is lost at the next restart of the machine", d.FileSystem)
	}
	if d.unmounted != "" {
		l.Add(misplaced, edge.SeverityWarning, "data directory is not on the volume that /etc/fstab has for %s: mount that, and start again", d.unmounted)
	}
	if now, _ := os.Stat(d.Path); d.Opened != nil && !os.SameFile(d.Opened, now) {
		l.Add(misplaced, edge.SeverityWarning, "data directory was moved, deleted or unmounted: the next start will not find what is written now; put it back")
	}
	if d.foreignOwner != "" {
		l.Add(risk, edge.SeverityInfo, "data directory belongs to user %s, who will not be able to use the files made now", d.foreignOwner)
	}
	if d.CloneWarning != "" {
		l.Add(risk, edge.SeverityInfo, "%s", d.CloneWarning)
	}
	return l
}

// Create creates the directory if need be. undo removes what it made, with all that has
// come into it: it is for a start that fails before anybody could publish.
func (d *DataDir) Create() (undo func() error, err error) {
	if d.Exists {
		return func() error { return nil }, nil
	}
	if err := os.Mkdir(d.Path, 0o750); err != nil {
		return nil, exit.New(exit.Failure, "cannot make the data directory", d.Path, exit.OSReason(err))
	}
	return func() error { return os.RemoveAll(d.Path) }, nil
}

// InUse reports whether another process has the store open: it holds a lock on one of
// the files. Asking takes a shared lock for a moment and leaves nothing behind.
func (d *DataDir) InUse() bool {
	entries, err := os.ReadDir(d.Path)
	if err != nil {
		return false
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.Type().IsRegular() && locked(filepath.Join(d.Path, e.Name()))
	})
}

func locked(name string) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB), syscall.EWOULDBLOCK)
}

// InUseError returns the error for a directory that another process has open. alternative
// continues the advice "stop it" and may be empty.
func (d *DataDir) InUseError(alternative string) error {
	who := "another process has it"
	if pid := d.lockHolder(); pid != "" && pid != "0" {
		who = "process " + pid + " has it"
	}
	return exit.New(exit.InUse, "data directory is in use", d.Path, who+", stop it"+alternative)
}

// lockHolder returns the process that has a lock on a file of the directory, "" when
// nobody has. Processes of other namespaces show as 0.
func (d *DataDir) lockHolder() string {
	entries, err := os.ReadDir(d.Path)
	if err != nil {
		return ""
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return ""
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			continue
		}
		if pid := lockOwner(string(locks), info); pid != "" {
			return pid
		}
	}
	return ""
}

// lockOwner looks a file up in the kernel's list, whose lines read
// "1: FLOCK  ADVISORY  WRITE 1234 08:01:5678 0 EOF": process, device and inode.
func lockOwner(locks string, info fs.FileInfo) string {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return ""
	}
	inode := strconv.FormatUint(st.Ino, 10)
	device := fmt.Sprintf("%02x:%02x", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
	for line := range strings.Lines(locks) {
		fields := strings.Fields(line)
		if len(fields) > 5 && fields[1] == "FLOCK" && fields[3] == "WRITE" && fields[5] == device+":"+inode {
			return fields[4]
		}
	}
	return ""
}

// UnusedDataDir finds a directory that nobody has open. running says what serves where a broker
// has.
func UnusedDataDir(path, alternative string) (DataDir, error) {
	d := DataDir{Path: path}
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return d, exit.New(exit.Failure, "cannot read the data directory", path, exit.OSReason(err))
	case !info.IsDir():
		return d, exit.New(exit.Failure, "data directory is a file", path, "name a directory")
	case d.InUse():
		return d, d.InUseError(alternative)
	}
	return d, nil
}

// StoreError says for people why a store's directory was not worked on.
func (d *DataDir) StoreError(what string, err error) error {
	code, advice := exit.Failure, err.Error()
	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return d.InUseError("")
	case errors.Is(err, fsck.ErrNoStore):
		what, advice = "no data directory of a Wayside", "name the one that storage.path or --data has"
	case errors.Is(err, boltstore.ErrFormat):
		what, advice = "data directory was written by another version", "drain it with the build that wrote it, then start with an empty directory"
	case errors.Is(err, os.ErrPermission):
		advice += "; its files belong to somebody else, do this as that user"
	case errors.Is(err, fsck.ErrNeedsRepair):
		advice += "; run wayside store repair first"
	case errors.Is(err, edge.ErrStoreFull):
		advice += "; make room on its disk and run this again, nothing is lost"
	case errors.Is(err, context.Canceled):
		advice = "stopped by a signal, nothing is lost"
	}
	f := exit.New(code, what, d.Path, advice)
	f.Cause = err
	return f
}
