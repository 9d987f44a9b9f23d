package admin

import (
	"net/http"

	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
)

// Backups makes backups of the store, one at a time. Its methods do not wait for one.
type Backups interface {
	Start(console.BackupRequest) bool // false while one is under way
	Status() console.BackupStatus
	GiveUp()
}

func (s *Server) backupRoutes(rt *rest.Router) {
	b := s.opts.Backups
	if b == nil {
		return
	}
	rt.Handle("GET "+console.BackupPath, rest.Superuser, func(*http.Request) (any, error) { return b.Status(), nil })
	rt.Handle("POST "+console.BackupPath, rest.Superuser, func(r *http.Request) (any, error) {
		var request console.BackupRequest
		if err := rest.DecodeStrict(r, &request, "to", "rate"); err != nil {
			return nil, err
		}
		if request.To == "" || request.Rate < 0 {
			return nil, rest.Errorf(http.StatusPreconditionFailed, "A backup needs a path in \"to\", and no negative rate")
		}
		if !b.Start(request) {
			return nil, rest.Errorf(http.StatusConflict, "Another backup is under way")
		}
		return b.Status(), nil
	})
	rt.Handle("DELETE "+console.BackupPath, rest.Superuser, func(*http.Request) (any, error) {
		b.GiveUp()
		return b.Status(), nil
	})
}
