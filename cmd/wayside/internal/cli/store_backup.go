package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"wayside/boltstore"
	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin/console"
)

type backupFlags struct {
	to    string
	rate  string
	admin string
}

func (a *App) storeBackupCommand() *cobra.Command {
	f := &backupFlags{}
	c := &cobra.Command{
		Use:   "backup [DIR] --to TARGET",
		Short: "Copy a data directory as it stands at one moment",
		Long: "Of a stopped broker DIR is copied. A running one makes the backup itself, of its own directory, with --admin instead of " +
			"DIR: TARGET is a path on its machine. TARGET must not exist, or be empty. It is complete or not there, and is a data directory itself: wayside serve --data " +
			"TARGET. What is published after the backup is not in it. A broker on it serves the same topics under the same edge id; it " +
			"takes new ledger and birth ids, so that nothing takes it for the original, and its uplink sends again what the original " +
			"had sent after the backup.",
		Example: "  wayside store backup /var/lib/wayside --to /media/usb/wayside-monday\n" +
			"  wayside store backup --admin http://127.0.0.1:8080 --to /media/usb/wayside-monday --rate 2MiB",
		Args: func(c *cobra.Command, args []string) error {
			if f.admin == "" {
				return exactlyOne("DIR")(c, args)
			}
			return noArgs(c, args)
		},
	}
	c.Flags().StringVar(&f.to, "to", "", "`DIRECTORY` that the backup becomes")
	c.Flags().StringVar(&f.rate, "rate", "0", "bytes copied per second at most, as 4MiB; 0 for no limit")
	c.Flags().StringVar(&f.admin, "admin", "", "`URL` of a running broker's admin listener")
	c.RunE = func(c *cobra.Command, args []string) error { return a.storeBackup(c, f, args) }
	return c
}

func (a *App) storeBackup(c *cobra.Command, f *backupFlags, args []string) error {
	rate, err := units.ParseSize(f.rate)
	if err != nil {
		return exit.New(exit.Usage, "wrong usage", "--rate "+f.rate, err.Error())
	}
	if f.to == "" {
		return usageError(c, "no --to", "")
	}
	ctx, cancel := a.signalContext(c.Context())
	defer cancel()
	if f.admin != "" {
		if !filepath.IsAbs(f.to) {
			return exit.New(exit.Usage, "wrong usage", "--to "+f.to, "write an absolute path on the broker's machine")
		}
		return a.backupOnline(ctx, adminclient.New(f.admin, a.credentials), console.BackupRequest{To: f.to, Rate: rate})
	}
	target, err := filepath.Abs(f.to)
	if err != nil {
		return exit.New(exit.Usage, "wrong usage", "--to "+f.to, err.Error())
	}
	d, i, err := inspectStore(args[0], ", or have it make one with --admin URL")
	if err != nil {
		return err
	}
	copied, bar := int64(0), tty.StartProgress(a.Stderr, "backup")
	err = i.Backup(ctx, target, rate, func(done, total int64) {
		copied = done
		bar.Set(done, total)
	})
	bar.Stop()
	if err = errors.Join(err, i.Close()); err != nil {
		return backupError(&d, target, err)
	}
	fmt.Fprintf(a.Stdout, "%s: backup of %s, %s copied\n", target, d.Path, units.HumanBytes(copied))
	return nil
}

func backupError(d *host.DataDir, target string, err error) error {
	switch {
	case errors.Is(err, boltstore.ErrTarget):
		return exit.New(exit.Failure, "cannot back up the data directory", d.Path, err.Error())
	case errors.Is(err, context.Canceled):
		return exit.New(exit.Failure, "backup was given up", target, "stopped by a signal, nothing of it is left")
	}
	return d.StoreError("cannot back up the data directory", err)
}

// backupPollInterval is how often the command asks how far a running broker is.
const backupPollInterval = 500 * time.Millisecond

// backupOnline has a running broker make a backup and waits for it. A signal gives it up.
func (a *App) backupOnline(ctx context.Context, client *adminclient.Client, r console.BackupRequest) error {
	request, err := json.Marshal(r)
	if err != nil {
		return exit.New(exit.Failure, "cannot ask for a backup", client.URL, err.Error())
	}
	// A signal does not cut this question off: whose backup it would give up is known behind the answer only.
	s, err := client.Backup(context.WithoutCancel(ctx), http.MethodPost, request)
	running := func() bool { return err == nil && s.State == console.BackupRunning }
	start, bar := running(), tty.StartProgress(a.Stderr, "backup")
	for running() {
		bar.Set(s.Copied, s.Total)
		sleep(ctx, backupPollInterval)
		s, err = client.Backup(ctx, http.MethodGet, nil) // fails behind a signal
	}
	bar.Stop()
	switch {
	case start && err != nil && ctx.Err() != nil:
		return cancelBackup(ctx, client, r.To)
	case err != nil:
		return err
	case s.State != console.BackupDone || s.To != r.To:
		return exit.New(exit.Failure, "the broker made no backup", r.To, s.Error)
	}
	fmt.Fprintf(a.Stdout, "%s: backup of the broker at %s, %s copied\n", r.To, client.URL, units.HumanBytes(s.Copied))
	return nil
}

func cancelBackup(ctx context.Context, client *adminclient.Client, to string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), adminclient.ReadTimeout)
	defer cancel()
	if _, err := client.Backup(ctx, http.MethodDelete, nil); err != nil {
		return err
	}
	return exit.New(exit.Failure, "backup was given up", to, "stopped by a signal, the broker takes away what it had")
}
