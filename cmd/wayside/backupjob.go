package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin"
)

// backups makes those of the running broker, one at a time. It is admin.Backups.
type backups struct {
	b   *server
	ctx context.Context // ends with the broker
	wg  sync.WaitGroup

	mu     sync.Mutex // guards what follows
	status admin.BackupStatus
	cancel context.CancelFunc // of the one under way
}

func (b *server) startBackups() *backups {
	ctx, cancel := context.WithCancel(context.Background())
	k := &backups{b: b, ctx: ctx, status: admin.BackupStatus{State: admin.BackupNone}}
	b.push("backup", func(context.Context) error {
		cancel()
		k.wg.Wait()
		return nil
	})
	return k
}

// Start implements admin.Backups.
func (k *backups) Start(r admin.BackupRequest) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.status.State == admin.BackupRunning || k.ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithCancel(k.ctx)
	k.cancel = cancel
	k.status = admin.BackupStatus{State: admin.BackupRunning, To: r.To}
	k.wg.Go(func() {
		defer cancel()
		k.run(ctx, r)
	})
	return true
}

func (k *backups) run(ctx context.Context, r admin.BackupRequest) {
	began := time.Now()
	err := k.b.store.Backup(ctx, r.To, r.Rate, func(done, total int64) {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.status.Copied, k.status.Total = done, total
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	if err != nil {
		k.status.State, k.status.Error = admin.BackupFailed, err.Error()
		k.b.log.Warn("backup failed, nothing of it is left", "to", r.To, "err", err)
		return
	}
	k.status.State = admin.BackupDone
	k.b.log.Info("backup made", "to", r.To, "bytes", k.status.Copied, "took", time.Since(began).Round(time.Millisecond))
}

// Status implements admin.Backups.
func (k *backups) Status() admin.BackupStatus {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.status
}

// GiveUp implements admin.Backups.
func (k *backups) GiveUp() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.cancel != nil {
		k.cancel()
	}
}

// backupPoll is how often the command asks how far a running broker is.
const backupPoll = 500 * time.Millisecond

// backupRunning has a running broker make a backup and waits for it. A signal gives it up.
func (m *Main) backupRunning(ctx context.Context, client *adminclient.Client, r admin.BackupRequest) error {
	request, err := json.Marshal(r)
	if err != nil {
		return exit.New(exit.Failure, "cannot ask for a backup", client.URL, err.Error())
	}
	// A signal does not cut this question off: whose backup it would give up is known behind the answer only.
	s, err := client.Backup(context.WithoutCancel(ctx), http.MethodPost, request)
	running := func() bool { return err == nil && s.State == admin.BackupRunning }
	began, bar := running(), tty.StartProgress(m.Stderr, "backup")
	for running() {
		bar.Set(s.Copied, s.Total)
		pause(ctx, backupPoll)
		s, err = client.Backup(ctx, http.MethodGet, nil) // fails behind a signal
	}
	bar.Stop()
	switch {
	case began && err != nil && ctx.Err() != nil:
		return giveUpBackup(ctx, client, r.To)
	case err != nil:
		return err
	case s.State != admin.BackupDone || s.To != r.To:
		return exit.New(exit.Failure, "the broker made no backup", r.To, s.Error)
	}
	fmt.Fprintf(m.Stdout, "%s: backup of the broker at %s, %s copied\n", r.To, client.URL, units.HumanBytes(s.Copied))
	return nil
}

func giveUpBackup(ctx context.Context, client *adminclient.Client, to string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), adminclient.ReadTimeout)
	defer cancel()
	if _, err := client.Backup(ctx, http.MethodDelete, nil); err != nil {
		return err
	}
	return exit.New(exit.Failure, "backup was given up", to, "stopped by a signal, the broker takes away what it had")
}
