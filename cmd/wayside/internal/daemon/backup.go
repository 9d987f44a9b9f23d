package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"sync"
	"syscall"
	"time"

	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
)

// backupRunner runs backups of the open store in the background, one at a time.
type backupRunner struct {
	backup func(ctx context.Context, to string, bytesPerSecond int64, progress func(done, total int64)) error
	log    *slog.Logger
	ctx    context.Context // canceled at shutdown
	wg     sync.WaitGroup

	mu     sync.Mutex // guards the following fields
	status console.BackupStatus
	cancel context.CancelFunc // cancels the latest backup; nil before the first
}

// startBackups returns a runner whose backup is canceled and awaited at shutdown.
func (s *server) startBackups() *backupRunner {
	ctx, cancel := context.WithCancel(context.Background())
	b := &backupRunner{backup: s.store.Backup, log: s.log, ctx: ctx, status: console.BackupStatus{State: console.BackupNone}}
	s.push("backup", func(context.Context) error {
		cancel()
		b.wg.Wait()
		return nil
	})
	return b
}

// routes returns the admin endpoints of backups. Each answers with the status and does not wait.
func (b *backupRunner) routes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET " + console.BackupPath, Permission: rest.Superuser, Handler: b.getStatus},
		{Pattern: "POST " + console.BackupPath, Permission: rest.Superuser, Handler: b.start},
		{Pattern: "DELETE " + console.BackupPath, Permission: rest.Superuser, Handler: b.abort},
	}
}

func (b *backupRunner) getStatus(*http.Request) (any, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.status, nil
}

func (b *backupRunner) start(r *http.Request) (any, error) {
	var req console.BackupRequest
	if err := rest.DecodeStrict(r, &req, "to", "rate"); err != nil {
		return nil, err
	}
	if req.To == "" || req.Rate < 0 {
		return nil, rest.Errorf(http.StatusPreconditionFailed, `A backup needs a path in "to", and "rate" must not be negative`)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.status.State == console.BackupRunning || b.ctx.Err() != nil {
		return nil, conflict("Another backup is in progress")
	}
	ctx, cancel := context.WithCancel(b.ctx)
	b.cancel = cancel
	b.status = console.BackupStatus{State: console.BackupRunning, To: req.To}
	b.wg.Go(func() {
		defer cancel()
		b.run(ctx, req)
	})
	return b.status, nil
}

func (b *backupRunner) abort(*http.Request) (any, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cancel != nil {
		b.cancel()
	}
	return b.status, nil
}

func (b *backupRunner) run(ctx context.Context, req console.BackupRequest) {
	start := time.Now()
	err := b.backup(ctx, req.To, req.Rate, func(done, total int64) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.status.Copied, b.status.Total = done, total
	})
	b.mu.Lock()
	defer b.mu.Unlock()
	if errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; the broker's user must be able to write there, and a systemd service needs the directory in ReadWritePaths", err)
	}
	if err != nil {
		b.status.State, b.status.Error = console.BackupFailed, err.Error()
		b.log.Warn("backup failed", "to", req.To, "err", err)
		return
	}
	b.status.State = console.BackupDone
	b.log.Info("backup completed", "to", req.To, "bytes", b.status.Copied, "took", time.Since(start).Round(time.Millisecond))
}
