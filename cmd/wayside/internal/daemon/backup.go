package daemon

import (
	"context"
	"sync"
	"time"

	"wayside/edge/admin/console"
)

// backupRunner makes those of the running broker, one at a time. It is admin.Backups.
type backupRunner struct {
	server *server
	ctx    context.Context // ends with the broker
	wg     sync.WaitGroup

	mu     sync.Mutex // guards what follows
	status console.BackupStatus
	cancel context.CancelFunc // of the one under way
}

func (s *server) startBackups() *backupRunner {
	ctx, cancel := context.WithCancel(context.Background())
	k := &backupRunner{server: s, ctx: ctx, status: console.BackupStatus{State: console.BackupNone}}
	s.push("backup", func(context.Context) error {
		cancel()
		k.wg.Wait()
		return nil
	})
	return k
}

// Start implements admin.Backups.
func (k *backupRunner) Start(r console.BackupRequest) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.status.State == console.BackupRunning || k.ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithCancel(k.ctx)
	k.cancel = cancel
	k.status = console.BackupStatus{State: console.BackupRunning, To: r.To}
	k.wg.Go(func() {
		defer cancel()
		k.run(ctx, r)
	})
	return true
}

func (k *backupRunner) run(ctx context.Context, r console.BackupRequest) {
	start := time.Now()
	err := k.server.store.Backup(ctx, r.To, r.Rate, func(done, total int64) {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.status.Copied, k.status.Total = done, total
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	if err != nil {
		k.status.State, k.status.Error = console.BackupFailed, err.Error()
		k.server.log.Warn("backup failed, nothing of it is left", "to", r.To, "err", err)
		return
	}
	k.status.State = console.BackupDone
	k.server.log.Info("backup made", "to", r.To, "bytes", k.status.Copied, "took", time.Since(start).Round(time.Millisecond))
}

// Status implements admin.Backups.
func (k *backupRunner) Status() console.BackupStatus {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.status
}

// GiveUp implements admin.Backups.
func (k *backupRunner) GiveUp() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.cancel != nil {
		k.cancel()
	}
}
