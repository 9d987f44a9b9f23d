package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
)

// RestoreCommand returns wayside restore.
func RestoreCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a device from a file of wayside backup",
		Long: "Verifies the archive, and puts each file where it was, with its owner and mode. The broker must be stopped. " +
			"The device keeps its edge ID, also on other hardware, so do not run the original as well.\n\n" +
			"Restore only archives that you trust: their configuration decides which files are written.",
		Example: "  sudo systemctl stop wayside\n  sudo wayside restore /media/usb/pump-7.tar",
		Args:    command.Exactly("FILE"),
	}
	force := c.Flags().Bool("force", false, "replace existing data and files")
	data := c.Flags().String("data", "", "restore only the data, into `DIR`")
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := env.SignalContext(c.Context())
		defer cancel()
		f, err := os.Open(args[0])
		if err != nil {
			return exit.New(exit.Failure, "cannot read the backup", args[0], reason(err))
		}
		defer f.Close()
		a, err := readArchive(f)
		if err != nil {
			return exit.New(exit.Failure, "cannot use the backup", args[0], err.Error()+"; nothing was changed")
		}
		if *data != "" {
			a.DataDir, a.files = *data, nil
		}
		if err := a.checkTargets(*force); err != nil {
			return err
		}
		if err := a.restore(ctx, env); err != nil {
			return exit.New(exit.Failure, "the restore failed", args[0], reason(err))
		}
		for _, f := range a.files {
			fmt.Fprintln(env.Stdout, f.path)
		}
		fmt.Fprintf(env.Stdout, "%s\nRestored from the backup of %s. You can start the broker.\n", a.DataDir, a.Time.Format(time.RFC3339))
		return nil
	}
	return c
}

// checkTargets returns an error if the restore must not begin. What a new installation has needs no --force: the
// default configuration, and a store without topics.
func (a *archive) checkTargets(force bool) error {
	if err := host.CheckVolume(a.DataDir); err != nil {
		return err
	}
	var taken []string
	if _, err := os.Stat(a.DataDir); !errors.Is(err, fs.ErrNotExist) {
		if _, err := host.UnusedDataDir(a.DataDir, " before you restore"); err != nil {
			return err
		}
		if hasData(a.DataDir) {
			taken = append(taken, a.DataDir)
		}
	}
	for _, f := range a.files {
		old, err := os.ReadFile(f.path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return exit.New(exit.Failure, "cannot replace", f.path, reason(err))
		}
		if !bytes.Equal(old, f.content) && string(old) != config.DefaultFile() {
			taken = append(taken, f.path)
		}
	}
	if len(taken) > 0 && !force {
		return exit.New(exit.Failure, "the restore would overwrite", strings.Join(taken, ", "), "pass --force to do that; nothing was changed")
	}
	return nil
}

// hasData reports whether dir has, or may have, a topic or a stored entry.
func hasData(dir string) bool {
	i, err := fsck.Inspect(dir)
	if err != nil {
		return !errors.Is(err, fsck.ErrNoStore)
	}
	defer i.Close()
	s := i.Summary()
	return s.Entries > 0 || i.NeedsRepair() != nil || slices.ContainsFunc(s.Topics, func(t edge.TopicSummary) bool { return !t.Name.IsHidden() })
}

// restore replaces no file until all new ones are on the disk. The configuration is last.
func (a *archive) restore(ctx context.Context, env *command.Env) error {
	a.files = slices.DeleteFunc(a.files, func(f file) bool { // these may be links that another program maintains
		old, err := os.ReadFile(f.path)
		return err == nil && bytes.Equal(old, f.content)
	})
	var staged []string
	defer func() {
		for _, temp := range staged {
			_ = os.Remove(temp) // it exists only after a failure
		}
	}()
	for _, f := range a.files {
		if err := a.makeDirs(env, filepath.Dir(f.path)); err != nil {
			return err
		}
		temp, err := stage(f.path, func(out *os.File) error {
			_, err := out.Write(f.content)
			return errors.Join(err, out.Chown(ownerOf(env, f.path, f.header)), out.Chmod(fs.FileMode(f.header.Mode)&0o664))
		})
		if err != nil {
			return err
		}
		staged = append(staged, temp)
	}
	if err := a.restoreData(ctx, env); err != nil {
		return err
	}
	for i, temp := range staged {
		if err := commit(temp, a.files[i].path); err != nil {
			return err
		}
	}
	return nil
}

func (a *archive) restoreData(ctx context.Context, env *command.Env) error {
	dir := host.DataDir{Path: filepath.Clean(a.DataDir)}
	if err := a.makeDirs(env, filepath.Dir(dir.Path)); err != nil {
		return err
	}
	if err := os.Mkdir(dir.Path, 0o750); err == nil {
		uid, gid := ownerOf(env, dir.Path, a.owner)
		if err := errors.Join(os.Lchown(dir.Path, uid, gid), syncDir(filepath.Dir(dir.Path))); err != nil {
			return err
		}
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}
	err := dir.PreserveOwner(func() error {
		return boltstore.Restore(dir.Path, a.Time, func(add boltstore.BackupSink) error {
			return a.walk(func(h *tar.Header, r io.Reader) error {
				if name, isData := strings.CutPrefix(h.Name, dataPrefix); isData && ctx.Err() == nil {
					return add(name, h.Size, r)
				}
				return ctx.Err()
			})
		})
	})
	if err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(dir.Path, host.HistoryFile)) // it describes the replaced store
}

// makeDirs creates the missing directories of path as they were, or else so that every user can enter them.
func (a *archive) makeDirs(env *command.Env, path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := filepath.Dir(path)
	if err := a.makeDirs(env, parent); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	mode, uid, gid := fs.FileMode(0o755), -1, -1
	if h := a.dirs[path]; h != nil {
		mode = fs.FileMode(h.Mode)&0o775 | 0o700
		uid, gid = ownerOf(env, path, h)
	}
	return errors.Join(os.Chmod(path, mode), os.Lchown(path, uid, gid), syncDir(parent))
}

// ownerOf returns the arguments of chown for the file that h describes. Names take precedence over numbers, which
// differ between installations. Only root changes owners.
func ownerOf(env *command.Env, path string, h *tar.Header) (uid, gid int) {
	if os.Geteuid() != 0 {
		return -1, -1
	}
	uid, gid = h.Uid, h.Gid
	u, userErr := user.Lookup(h.Uname)
	g, groupErr := user.LookupGroup(h.Gname)
	if h.Uname != "" && userErr != nil || h.Gname != "" && groupErr != nil {
		env.Warn([]string{fmt.Sprintf("%s now belongs to root, because %s:%s does not exist; install the package and restore again, or change the owner",
			path, h.Uname, h.Gname)})
		return -1, -1
	}
	if userErr == nil {
		uid, _ = strconv.Atoi(u.Uid) // decimal on Linux
	}
	if groupErr == nil {
		gid, _ = strconv.Atoi(g.Gid)
	}
	return uid, gid
}
