package admin

import (
	"context"
	"net/http"
	"sync"
	"time"

	"wayside/edge/admin/rest"
	"wayside/edge/tap"
)

// serveTrace streams a trace until the client disconnects or the server closes. A client that does
// not read keeps its trace, which then only counts frames.
func (s *Server) serveTrace(w http.ResponseWriter, r *http.Request) error {
	if r.Header.Get("Origin") != "" { // Options.Origins allows publishing and consuming only
		return rest.Errorf(http.StatusForbidden, "web pages of other origins cannot start a trace")
	}
	o := tap.Options{Client: r.URL.Query().Get("client"), Payload: rest.BoolParam(r, "payload")}
	trace, err := s.opts.Tap.Start(o)
	if err != nil {
		return rest.Errorf(http.StatusConflict, "%v", err)
	}
	defer trace.Stop()
	log := s.opts.Logger.With("role", rest.Role(r), "from", r.RemoteAddr)
	log.Info("trace started", "payload", o.Payload)
	defer log.Info("trace ended")

	control := http.NewResponseController(w)
	_ = control.SetWriteDeadline(time.Time{}) // a write reports a closed connection
	ctx, cancel := context.WithCancel(r.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		select {
		case <-ctx.Done():
		case <-s.stopTraces.Done():
			_ = control.SetWriteDeadline(time.Now()) // interrupts a blocked write
			cancel()
		}
	})
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Cache-Control", "no-store")
	_ = trace.Stream(ctx, w, control.Flush) // an error means that the client has disconnected
	return nil
}
