package admin

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
)

// Endpoint GET /backup (superuser): Only on the local socket. Streams the store's files as tar, for `wayside backup`.
// The trailer `Wayside-Error` reports a failure, and `Wayside-Retry` that another attempt can succeed.

// serveBackup streams the store's files until the client disconnects, a write to it blocks for
// Options.RequestTimeout, or the server closes.
func (s *Server) serveBackup(w http.ResponseWriter, r *http.Request) error {
	if !rest.IsLocal(r) || s.opts.Backup == nil {
		return rest.Errorf(http.StatusForbidden,
			"This endpoint is served only on the local socket; run wayside backup on the gateway")
	}

	control := http.NewResponseController(w)
	// interrupts a blocked write
	defer context.AfterFunc(s.stopping, func() { _ = control.SetWriteDeadline(time.Now()) })()

	w.Header().Set("Content-Type", "application/x-tar")
	w.Header().Set("Trailer", console.ErrorTrailer+", "+console.RetryTrailer)
	w.WriteHeader(http.StatusOK)
	out := tar.NewWriter(writerFunc(func(p []byte) (int, error) {
		_ = control.SetWriteDeadline(time.Now().Add(s.opts.RequestTimeout)) // the write reports a closed connection
		if err := s.stopping.Err(); err != nil {
			return 0, http.ErrServerClosed
		}

		return w.Write(p)
	}))
	err := s.opts.Backup(r.Context(), func(name string, size int64, content io.Reader) error {
		err := out.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600})
		if err == nil {
			_, err = io.Copy(out, content)
		}

		return err
	})
	if err == nil {
		err = out.Close()
	}

	switch {
	case errors.Is(err, edge.ErrBackupTooSlow): // the client decides whether to try again
		w.Header().Set(console.ErrorTrailer, err.Error())
		w.Header().Set(console.RetryTrailer, "true")
		s.opts.Logger.Info("backup attempt ended early", "err", err)
	case err != nil:
		w.Header().Set(console.ErrorTrailer, err.Error())
		s.opts.Logger.Warn("backup failed", "err", err)
	default:
		s.opts.Logger.Info("backup completed")
	}

	return nil
}
