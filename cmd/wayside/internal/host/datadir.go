package host

import (
	"cmp"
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
	"time"

	"golang.org/x/sys/unix"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/units"
)

// HistoryFile is the name of the history in the data directory. The store ignores it.
const HistoryFile = "wayside.history"

// discardFile exists in the data directory from wayside restore until a start has discarded queued messages.
const discardFile = "wayside.discard-queued"

// unreportedRestoreFile exists from wayside restore until a start has noted that in the store. It has the time of the
// backup, or is empty if no data was restored. The store's own record of that time is deleted too early for this, when
// the store opens. A start that finds a copy of the data directory creates it with the content unreportedCopy.
const unreportedRestoreFile = "wayside.report-restore"

// DataDir describes a data directory, which need not exist yet.
type DataDir struct {
	Path         string // absolute
	Exists       bool
	FileSystem   string
	Free         int64       // bytes available to this process
	Capacity     int64       // bytes of the whole file system
	Volatile     bool        // contents are lost on reboot
	overlayInRAM bool        // see CheckKeepsBacklog
	ForeignOwner string      // owner's user ID, if it is not this process's
	unmounted    string      // mount point at or above Path that is in fstab but not mounted
	Opened       fs.FileInfo // the directory when the store was opened; nil before that
	CloneWarning string      // set if the directory is a copy from another machine
}

// UserDataDir returns the data directory of an ordinary user who cannot use the system-wide one,
// following the XDG Base Directory Specification. It returns "" for root and for a user that owns
// system or may write to it, and while its volume is not mounted, so that a problem with it never
// switches a broker to an empty store.
func UserDataDir(system string, uid int, env func(string) (string, bool)) string {
	info, err := os.Stat(system)
	denied := errors.Is(unix.Access(system, unix.W_OK), fs.ErrPermission)
	usable := err == nil && (ownerOf(info) == uid || !denied)
	if uid == 0 || usable || missingMount(system) != "" {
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

// BelongsToAnother reports whether this process cannot write to a directory, or create it, because another
// user owns it or a directory above it. The owner is unknown while its volume is not mounted.
func BelongsToAnother(dir string) bool {
	if missingMount(dir) != "" {
		return false
	}

	info, err := os.Stat(dir)
	if parent := filepath.Dir(dir); err != nil {
		return parent != dir && BelongsToAnother(parent)
	}

	return info.IsDir() && foreignOwner(info) != "" && errors.Is(unix.Access(dir, unix.W_OK), fs.ErrPermission)
}

// InspectDataDir checks that the directory can be used or created. It modifies nothing.
func InspectDataDir(path string) (DataDir, error) {
	full, err := filepath.Abs(path)
	if err != nil {
		return DataDir{}, exit.New(exit.Failure, "cannot use the data directory", path, err.Error())
	}

	d := DataDir{Path: full, unmounted: missingMount(full)}
	if err := CheckVolume(full); err != nil {
		return d, err
	}

	info, err := os.Stat(full)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return d, d.inspectParent()
	case err != nil:
		return d, exit.New(exit.Failure, "cannot use the data directory", full, exit.OSReason(err))
	case !info.IsDir():
		return d, exit.New(exit.Failure, "data directory is a file", full,
			"specify a directory with --data or storage.path")
	}

	d.Exists = true
	if err := unix.Access(full, unix.R_OK|unix.W_OK|unix.X_OK); err != nil {
		return d, exit.New(exit.Failure, "cannot write to the data directory", full,
			permissionAdvice(err, full, info, "run wayside as that user"))
	}

	d.ForeignOwner = foreignOwner(info)

	return d, cmp.Or(d.StatFileSystem(full), checkLinks(full))
}

// checkLinks refuses the symbolic links with which the broker's user could make root write to any file.
func checkLinks(dir string) error {
	entries, _ := os.ReadDir(dir) // opening the store reports an error
	for _, entry := range entries {
		link, err := entry.Info()
		isSymlink := err == nil && link.Mode().Type() == fs.ModeSymlink
		if isSymlink && os.Geteuid() == 0 && ownerOf(link) != 0 {
			return exit.New(exit.Failure, "root does not follow another user's symbolic link",
				filepath.Join(dir, entry.Name()),
				"remove it, or run wayside as that user")
		}
	}

	return nil
}

// inspectParent checks that the directory can be created.
func (d *DataDir) inspectParent() error {
	parent := filepath.Dir(d.Path)
	info, err := os.Stat(parent)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return exit.New(exit.Failure, "parent of the data directory is missing", parent,
			"create it, or mount the missing volume")
	case err != nil:
		return exit.New(exit.Failure, "cannot use the data directory", d.Path, exit.OSReason(err))
	case !info.IsDir():
		return exit.New(exit.Failure, "parent of the data directory is a file", parent,
			"choose another directory with --data or storage.path")
	}

	if err := unix.Access(parent, unix.W_OK|unix.X_OK); err != nil {
		return exit.New(exit.Failure, "cannot create the data directory", d.Path,
			permissionAdvice(err, parent, info, "create "+d.Path+" as root and chown it to this user"))
	}

	return d.StatFileSystem(parent)
}

// permissionAdvice explains how to fix denied access to directory. advice applies if another user
// owns it.
func permissionAdvice(err error, directory string, info fs.FileInfo, advice string) string {
	if errors.Is(err, syscall.EROFS) {
		return "the file system is read-only; remount it read-write"
	}

	owner := ownerOf(info)
	what := advice
	if owner == os.Geteuid() {
		what = "change its mode"
	}

	return fmt.Sprintf(
		"%s is owned by user %d with mode %v, but wayside runs as user %d; %s, or choose another directory with --data",
		directory, owner, info.Mode().Perm(), os.Geteuid(), what)
}

func ownerOf(info fs.FileInfo) int {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid)
	}

	return -1
}

// foreignOwner returns the owner's user ID if it is not this process's, and otherwise "". Root can
// write to such a directory, but the owner cannot use the files that root creates.
func foreignOwner(info fs.FileInfo) string {
	if owner := ownerOf(info); owner >= 0 && owner != os.Geteuid() {
		return strconv.Itoa(owner)
	}

	return ""
}

// StatFileSystem updates the file system's name, free space and capacity from the path at.
//
//nolint:unconvert // the field type depends on the architecture
func (d *DataDir) StatFileSystem(at string) error {
	var st unix.Statfs_t
	if err := unix.Statfs(at, &st); err != nil {
		return exit.New(exit.Failure, "cannot use the data directory", d.Path, exit.OSReason(err))
	}

	d.Free = int64(st.Bavail) * int64(st.Bsize)
	d.Capacity = int64(st.Blocks) * int64(st.Bsize)
	d.FileSystem, d.Volatile = fileSystemName(int64(st.Type))
	d.overlayInRAM = isOverlayInRAM(at, &st)

	return nil
}

// fileSystemName names the file systems that are common on edge devices. A volatile one loses its
// contents on reboot.
func fileSystemName(magic int64) (name string, volatile bool) {
	names := map[int64]string{
		unix.EXT4_SUPER_MAGIC:  "ext4",
		unix.BTRFS_SUPER_MAGIC: "btrfs",
		unix.XFS_SUPER_MAGIC:   "xfs",
		unix.F2FS_SUPER_MAGIC:  "f2fs",
		unix.NFS_SUPER_MAGIC:   "nfs",
		unix.MSDOS_SUPER_MAGIC: "vfat",
		unix.EXFAT_SUPER_MAGIC: "exfat",
		unix.CIFS_SUPER_MAGIC:  "smb",
		unix.SMB2_SUPER_MAGIC:  "smb",
		unix.FUSE_SUPER_MAGIC:  "fuse",
		unix.V9FS_MAGIC:        "9p",
		0x7366746e:             "ntfs", // the driver ntfs3
		0x2fc12fc1:             "zfs",
		0x24051905:             "ubifs",
	}
	volatileNames := map[int64]string{
		unix.TMPFS_MAGIC:           "tmpfs",
		0x858458f6:                 "ramfs",
		unix.OVERLAYFS_SUPER_MAGIC: "overlay",
	}
	magic &= 0xffffffff // the kernel's type is signed and 32 bits wide on some machines
	if name, ok := volatileNames[magic]; ok {
		return name, true
	}

	if name, ok := names[magic]; ok {
		return name, false
	}

	return fmt.Sprintf("file system 0x%x", magic), false
}

// Size returns the bytes of the files in the directory, as far as they can be read.
func (d *DataDir) Size() (size int64) {
	names, _ := os.ReadDir(d.Path)
	for _, e := range names {
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
	}

	return size
}

// Warnings returns the messages of Problems. The result is never nil.
func (d *DataDir) Warnings() []string {
	list := []string{}
	for _, p := range d.Problems() {
		list = append(list, p.Message)
	}

	return list
}

// Health code data_dir_misplaced (Storage, warning): The data directory was moved or deleted, or its volume is not
// mounted.
// Action: Put it back. If the volume is not mounted, first let the backlog drain or move the store onto the volume:
// mounting it hides the current store.

// Health code data_dir_risk (Storage, info): The data directory is in RAM, belongs to another user, or is a copy.
// Action: See the message.

// Problems returns the health problems of the directory. A placement that may be intended does
// not degrade health.
func (d *DataDir) Problems() (problems edge.Problems) {
	const risk, misplaced = "data_dir_risk", "data_dir_misplaced"
	if d.Volatile {
		problems.Add(risk, edge.SeverityInfo, "data directory is on %s", d.FileSystem).
			Advise("its contents can be lost on reboot")
	}

	if d.unmounted != "" {
		problems.Add(misplaced+"/unmounted", edge.SeverityWarning,
			"data directory is not on its volume: %s is in /etc/fstab but not mounted", d.unmounted).
			Advise("mounting it hides this store, so stop the broker and move the store to the volume, " +
				"or first let its backlog drain")
	}

	if now, _ := os.Stat(d.Path); d.Opened != nil && !os.SameFile(d.Opened, now) {
		problems.Add(misplaced, edge.SeverityWarning, "data directory was moved, deleted or unmounted").
			Advise("move it back, or the next start will not find its data")
	}

	if d.ForeignOwner != "" {
		problems.Add(risk, edge.SeverityInfo,
			"data directory is owned by user %s, who will not be able to use newly created files", d.ForeignOwner)
	}

	if d.CloneWarning != "" {
		problems.Add(risk, edge.SeverityInfo, "%s", d.CloneWarning)
	}

	return problems
}

// Create creates the directory if it does not exist. undo removes a newly created directory with
// its contents, so it must be called only before any client could publish.
func (d *DataDir) Create() (undo func() error, err error) {
	if d.Exists {
		return func() error { return nil }, nil
	}

	if err := os.Mkdir(d.Path, 0o750); err != nil {
		return nil, exit.New(exit.Failure, "cannot create the data directory", d.Path, exit.OSReason(err))
	}

	return func() error { return os.RemoveAll(d.Path) }, nil
}

// InUse reports whether another process holds an exclusive lock on a file in the directory. It
// briefly takes a shared lock on each file.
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
	holder := "locked by another process"
	if pid := d.lockHolder(); pid != "" && pid != "0" {
		holder = "locked by process " + pid
	}

	return exit.New(exit.InUse, "data directory is in use", d.Path, holder+"; stop it"+alternative)
}

// lockHolder returns the ID of the process that has locked a file in the directory, or "". A
// process in another PID namespace appears as 0.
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

// lockOwner returns the process ID for a file from /proc/locks, whose lines look like "1: FLOCK
// ADVISORY WRITE 1234 08:01:5678 0 EOF" (process ID, then device and inode).
func lockOwner(locks string, info fs.FileInfo) string {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return ""
	}

	inode := strconv.FormatUint(st.Ino, 10)
	//nolint:unconvert // the field type depends on the architecture
	device := fmt.Sprintf("%02x:%02x", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
	for line := range strings.Lines(locks) {
		fields := strings.Fields(line)
		isWriteLock := len(fields) > 5 && fields[1] == "FLOCK" && fields[3] == "WRITE"
		if isWriteLock && fields[5] == device+":"+inode {
			return fields[4]
		}
	}

	return ""
}

// UnusedDataDir checks that path is a directory that no process has locked. alternative is passed
// to InUseError.
func UnusedDataDir(path, alternative string) (DataDir, error) {
	d := DataDir{Path: path}
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return d, exit.New(exit.Failure, "cannot read the data directory", path, exit.OSReason(err))
	case !info.IsDir():
		return d, exit.New(exit.Failure, "data directory is a file", path, "specify a directory")
	case d.InUse():
		return d, d.InUseError(alternative)
	}

	return d, checkLinks(path)
}

// StoreError converts an error of an offline store operation to an *exit.Error with advice.
func (d *DataDir) StoreError(summary string, err error) error {
	code := exit.Failure
	advice := err.Error()

	switch {
	case errors.Is(err, boltstore.ErrLocked):
		return d.InUseError("")
	case errors.Is(err, fsck.ErrNoStore):
		summary = "not a Wayside data directory"
		advice = "specify the directory given by storage.path or --data"
	case errors.Is(err, boltstore.ErrFormat):
		summary = "data directory was written by another version"
		advice += "; the directory was not changed; drain it with the build that wrote it (wayside uplink wait), " +
			"then start this build on an empty directory"
	case errors.Is(err, os.ErrPermission):
		advice += "; run this command as the owner of its files"
	case errors.Is(err, fsck.ErrNeedsRepair):
		advice += "; run wayside store repair first"
	case errors.Is(err, edge.ErrStoreFull):
		advice += "; free some disk space and try again, no data was lost"
	case errors.Is(err, context.Canceled):
		advice = "interrupted by a signal; no data was lost"
	}

	f := exit.New(code, summary, d.Path, advice)
	f.Cause = err

	return f
}

// PreserveOwner runs modify and then gives the files that it created to the directory's owner,
// even if modify fails. Otherwise a command that root runs would leave files that the broker's
// user cannot open. For a user other than root, PreserveOwner only runs modify.
func (d *DataDir) PreserveOwner(modify func() error) error {
	info, err := os.Stat(d.Path)
	if err != nil {
		return err
	}

	dir, ok := info.Sys().(*syscall.Stat_t)
	if !ok || dir.Uid == 0 || os.Geteuid() != 0 {
		return modify()
	}

	before, err := rootOwnedFiles(d.Path)
	if err != nil {
		return err
	}

	modifyErr := modify()
	after, err := rootOwnedFiles(d.Path)

	for name, info := range after {
		if !os.SameFile(before[name], info) {
			err = errors.Join(err, chownFile(name, int(dir.Uid), int(dir.Gid)))
		}
	}

	return errors.Join(modifyErr, err)
}

// GiveStoreToOwner gives the store's files that belong to root to the directory's owner. For a user other than root, it
// does nothing.
func (d *DataDir) GiveStoreToOwner() error {
	var dir unix.Stat_t
	if err := unix.Stat(d.Path, &dir); err != nil || dir.Uid == 0 || os.Geteuid() != 0 {
		return err
	}

	files, err := rootOwnedFiles(d.Path)
	for path, info := range files {
		if boltstore.OpensFile(info.Name()) {
			err = errors.Join(err, chownFile(path, int(dir.Uid), int(dir.Gid)))
		}
	}

	return err
}

// DiscardsQueued reports whether a restore has asked to discard the messages that are queued for clients.
func (d *DataDir) DiscardsQueued() bool {
	_, err := os.Lstat(filepath.Join(d.Path, discardFile))
	return err == nil
}

// SetDiscardQueued durably sets the result of DiscardsQueued.
func (d *DataDir) SetDiscardQueued(discard bool) error { return d.setMarker(discardFile, discard, "") }

// UnreportedRestore reports whether a restore is left for the uplink to report. backup is the time of the restored
// data, or zero if there was none.
func (d *DataDir) UnreportedRestore() (backup time.Time, exists bool) {
	text, err := os.ReadFile(filepath.Join(d.Path, unreportedRestoreFile))
	backup, _ = time.Parse(time.RFC3339, string(text))
	return backup, err == nil
}

// SetUnreportedRestore durably makes UnreportedRestore report a restore. backup may be zero.
func (d *DataDir) SetUnreportedRestore(backup time.Time) error {
	text := ""
	if !backup.IsZero() {
		text = backup.UTC().Format(time.RFC3339)
	}

	return d.setMarker(unreportedRestoreFile, true, text)
}

// ClearUnreportedRestore durably undoes SetUnreportedRestore.
func (d *DataDir) ClearUnreportedRestore() error {
	return d.setMarker(unreportedRestoreFile, false, "")
}

// setMarker durably replaces a file in the directory by one with the given content, or removes it.
func (d *DataDir) setMarker(name string, exists bool, content string) error {
	path := filepath.Join(d.Path, name)
	if err := os.RemoveAll(path); err != nil {
		return err
	}

	if exists {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if err != nil {
			return err
		}
		defer f.Close()

		// The broker may run as another user, whatever the umask is.
		_, err = f.WriteString(content)
		if err := errors.Join(err, f.Chmod(0o644), f.Sync()); err != nil {
			return err
		}
	}

	return d.sync()
}

// sync makes the names in the directory durable.
func (d *DataDir) sync() error {
	dir, err := os.Open(d.Path)
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := dir.Sync(); !errors.Is(err, syscall.EINVAL) { // not every file system can
		return err
	}

	return nil
}

// rootOwnedFiles returns the regular files in dir that belong to root, by path.
func rootOwnedFiles(dir string) (map[string]fs.FileInfo, error) {
	files := map[string]fs.FileInfo{}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() && ownerOf(info) == 0 {
			files[filepath.Join(dir, e.Name())] = info
		}
	}

	return files, err
}

// chownFile changes the owner of a file. It refuses symbolic and hard links, through which the
// directory's owner could obtain a file from elsewhere.
func chownFile(name string, uid, gid int) error {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return fmt.Errorf("stat %s: %w", name, err)
	}

	if st.Nlink != 1 {
		return fmt.Errorf("cannot change the owner of %s: it has %d hard links", name, st.Nlink)
	}

	return f.Chown(uid, gid)
}

// minRoom is the least disk space, in bytes, with which the store keeps all topics working under any load.
const minRoom = 256 << 20

// Shortage returns a warning if the disk has too little room for a store whose files take used bytes, and otherwise "".
func (d *DataDir) Shortage(used int64) string {
	room := d.Free + used
	if d.Capacity == 0 || room >= minRoom {
		return ""
	}

	return fmt.Sprintf("the disk is short of space: it has room for %s of data, and the broker needs %s; "+
		"free disk space, or move storage.path to a larger disk", units.HumanBytes(room), units.FormatSize(minRoom))
}
