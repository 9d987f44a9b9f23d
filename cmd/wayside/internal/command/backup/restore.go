package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
)

// RestoreCommand returns wayside restore.
func RestoreCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a gateway from a file of wayside backup",
		Long: "Verifies the archive, and restores the configuration directory and the data directory, with owners " +
			"and modes. Files that belong outside these two directories are listed, but not restored. The broker " +
			"must be stopped, except with --only config, which a backup without data implies. Drop-in files that the " +
			"backup lacks are removed. The gateway keeps its edge ID, also on other hardware, so do not run the " +
			"original as well.",
		Example: "  sudo systemctl stop wayside\n  sudo wayside restore /media/usb/pump-7.tar\n" +
			"  sudo wayside restore /media/usb/pump-7.tar --only config --force",
		Args: command.Exactly("FILE"),
	}

	var o restoreOptions
	c.Flags().StringVar(&o.dir, "dir", serviceDir(),
		"restore the configuration into `DIR`; unless it is the default, the data goes to DIR/data")
	c.Flags().StringVar(&o.data, "data", "", "restore the data into `DIR`")
	c.Flags().StringVar(&o.only, "only", "", "restore only one `PART`: config or data")
	c.Flags().BoolVar(&o.force, "force", false, "replace existing data and files")
	c.Flags().BoolVar(&o.discardQueued, "discard-queued", false,
		"discard the messages that wait for MQTT sessions, so that no command is repeated")

	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := env.SignalContext(c.Context())
		defer cancel()

		o.file = args[0]
		if err := o.validate(); err != nil {
			return err
		}

		f, err := os.Open(o.file)
		if err != nil {
			return exit.New(exit.Failure, "cannot read the backup", o.file, reason(err))
		}
		defer f.Close()

		a, err := readArchive(f)
		if err != nil {
			return exit.New(exit.Failure, "cannot use the backup", o.file, err.Error()+unchanged)
		}

		r := &restore{restoreOptions: o, env: env, archive: a}
		if err := r.plan(ctx); err != nil {
			return err
		}

		return r.run(ctx)
	}

	return c
}

const unchanged = "; nothing was changed"

// restore is one run of wayside restore. plan selects the files, and run writes them.
type restore struct {
	restoreOptions
	env     *command.Env
	archive *archive

	targets      []target        // the files to write; the configuration is last
	removals     []target        // the drop-ins that the archive lacks; they have no header or content
	adoptDataDir bool            // the data directory is Wayside's alone, so its owner may be corrected
	storeIsLost  bool            // only the configuration is restored, and the gateway's store is not there
	notes        strings.Builder // printed after a success
	unknownOwner string          // a user and group of the archive that this system lacks

	undo      []func() // removes the staged files
	replacing bool     // staging is over, and existing files may have changed
}

// run replaces no file until all new ones are on the disk.
func (r *restore) run(ctx context.Context) error {
	if err := r.write(ctx); err != nil {
		for _, undo := range slices.Backward(r.undo) {
			undo()
		}

		outcome := unchanged
		if r.replacing {
			outcome = "; it is incomplete, so correct that and run " + r.forced().commandLine()
		}

		return exit.New(exit.Failure, "the restore failed", r.file, reason(err)+outcome)
	}

	out := r.env.Stdout
	for _, t := range r.targets {
		fmt.Fprintln(out, t.path)
	}

	for _, t := range r.removals {
		fmt.Fprintln(out, t.path, "(removed)")
	}

	next := "The data was not changed. Restart the broker to use the configuration."
	if r.only != onlyConfig {
		fmt.Fprintln(out, r.dataDir())
		next = "You can start the broker."
	}

	if r.unknownOwner != "" {
		next = "The service cannot read its files yet."
		r.env.Warn([]string{
			fmt.Sprintf(
				"the files belong to root, because %s does not exist; install the package, stop the broker and run %s",
				r.unknownOwner, r.forced().commandLine()),
		})
	}

	if r.notes.Len() > 0 {
		fmt.Fprintln(out, r.notes.String())
	}

	fmt.Fprintf(out, "Restored from the backup of %s. %s\n", r.archive.Time.Format(time.RFC3339), next)

	return nil
}

func (r *restore) write(ctx context.Context) error {
	for _, t := range r.targets {
		if err := r.stageFile(t); err != nil {
			return err
		}
	}

	if r.only == onlyConfig {
		if err := r.markLostStore(); err != nil {
			return err
		}

		r.replacing = true
		if err := r.closeHub(); err != nil {
			return err
		}

		return errors.Join(r.commitFiles(), r.restoreReceived())
	}

	dir := host.DataDir{Path: r.dataDir()}
	if err := r.makeDirs(dir.Path); err != nil {
		return err
	}

	source := func(add boltstore.BackupSink) error { return r.archive.readStore(ctx, add) }
	hooks := boltstore.RestoreHooks{
		Staged: func(staging string) error {
			err := errors.Join(r.describeStore(staging), ctx.Err())
			r.replacing = err == nil
			return err
		},
		Replaced: func() error {
			return errors.Join(r.closeHub(), r.commitFiles(), r.restoreReceived(), r.finishDataDir())
		},
	}

	return dir.PreserveOwner(func() error { return boltstore.Restore(dir.Path, r.archive.Time, source, hooks) })
}

// restoreReceived restores the received edit of the fleet's file. That is configuration, so a restore of only the data
// keeps the one that the data directory has.
func (r *restore) restoreReceived() error {
	dir := host.DataDir{Path: r.dataDir()}
	_, err := os.Lstat(filepath.Join(dir.Path, host.FleetFile))
	switch exists := err == nil; {
	case exists && !r.restoresConfig():
		return nil
	case r.archive.Received.From != "":
		return r.archive.Received.Save(dir.Path)
	case exists:
		return dir.SetFleetFile(nil)
	}

	return nil
}

// closeHub makes a hub refuse other machines, because its backup can have tokens and users that were removed since.
// The data directory must exist.
func (r *restore) closeHub() error {
	if !r.archive.settings.IsHub() {
		return nil
	}

	r.notes.WriteString("\nThe hub refuses other machines until you run wayside fleet resume. " +
		"First repeat the revocations and the changes of users since the backup.\n")
	dir := host.DataDir{Path: r.dataDir()}

	return dir.SetClosedByRestore(r.archive.Time)
}

// markLostStore makes the next start tell the cloud that the gateway's store is lost, if it is.
func (r *restore) markLostStore() error {
	if !r.storeIsLost {
		return nil
	}

	dir := host.DataDir{Path: r.dataDir()}
	if err := r.makeDirs(dir.Path); err != nil {
		return err
	}

	r.undo = append(r.undo, func() {
		if !r.replacing {
			_ = dir.ClearUnreportedRestore() // best effort
		}
	})

	return errors.Join(dir.SetUnreportedRestore(time.Time{}), r.giveDataDirToOwner())
}

// describeStore notes the messages that the store in dir will repeat. It fails if this build cannot read that store.
func (r *restore) describeStore(dir string) error {
	store, err := fsck.Inspect(dir)
	if err != nil {
		return err
	}
	defer store.Close()

	b := command.Backup{Store: store, DiscardsCommands: r.archive.Running}
	if !r.discardQueued {
		again := r.forced()
		again.discardQueued = true
		b.DiscardCommand = again.commandLine()
	}

	for _, d := range r.archive.settings.Uplink.Downlinks {
		b.CommandFilters = append(b.CommandFilters, d.MQTT.All()...)
	}

	discardsCommands := (r.archive.Running || r.discardQueued) && !r.archive.settings.IsHub()
	if !discardsCommands {
		err = describeSubscriptions(&r.notes, store)
	}

	for _, c := range r.env.Components {
		if c.DescribeBackup != nil {
			err = errors.Join(err, c.DescribeBackup(&r.notes, b))
		}
	}

	if err != nil { // a start repairs the store, which is better than no restore
		r.env.Warn([]string{"cannot list all commands that the backup can repeat: " + err.Error()})
	}

	return nil
}

// describeSubscriptions names the subscriptions of clients that will get messages of a downlink.
func describeSubscriptions(w io.Writer, store edge.StoreView) error {
	var resets []string
	for _, log := range store.Logs() {
		cursors, err := store.Cursors(log)
		if err != nil {
			return err
		}

		for name, cursor := range cursors {
			isSystem := strings.HasPrefix(name, "wayside.") || strings.HasPrefix(name, "__")
			if !log.IsTopic() || isSystem {
				continue
			}

			repeats, err := repeatsCommand(store, log, &cursor)
			if err != nil {
				return err
			}

			if repeats {
				resets = append(resets, edge.CommandLine("wayside subscriptions reset", log.String(), name, "latest"))
			}
		}
	}

	if len(resets) > 0 {
		slices.Sort(resets)
		fmt.Fprintf(w,
			"\nCommands can be repeated for these subscriptions. To discard their backlog, stop their consumers, "+
				"start the broker and run:\n  %s\n", strings.Join(resets, "\n  "))
	}

	return nil
}

// repeatsCommand reports whether a downlink's message waits for a cursor.
func repeatsCommand(store edge.StoreView, log edge.TopicName, cursor *edge.CursorState) (repeats bool, err error) {
	note := func(p edge.Position, meta edge.EntryMetadata) bool {
		repeats = repeats || (meta.Downlink && cursor.HasInBacklog(p))
		return false // the metadata is enough
	}

	err = store.ReadEach(log, note, func(*edge.Entry) {})

	return repeats, err
}

// finishDataDir prepares the restored store for its first start.
func (r *restore) finishDataDir() error {
	dir := host.DataDir{Path: r.dataDir()}
	if err := os.RemoveAll(filepath.Join(dir.Path, host.HistoryFile)); err != nil { // it describes the replaced store
		return err
	}

	err := errors.Join(dir.SetDiscardQueued(r.discardQueued), dir.SetUnreportedRestore(r.archive.Time),
		dir.SetLastRepair(r.archive.Repair))
	if err == nil && r.archive.Running && !r.discardQueued {
		err = dir.SetDiscardCommands()
	}

	if err != nil {
		return err
	}

	if err := r.giveDataDirToOwner(); err != nil {
		return err
	}

	return dir.GiveStoreToOwner()
}

// giveDataDirToOwner gives a data directory that belongs to root to its owner in the archive.
func (r *restore) giveDataDirToOwner() error {
	if info, err := os.Stat(r.dataDir()); err == nil && r.adoptDataDir && belongsTo(info, 0, -1) {
		uid, gid := r.ownerOf(r.archive.owner)
		return os.Chown(r.dataDir(), uid, gid)
	}

	return nil
}
