package admin

import (
	"context"
	"net/http"
	"sync"
	"time"

	"wayside/edge/admin/rest"
	"wayside/edge/conn/tap"
)

// Endpoint GET /trace (superuser): Streams JSON lines for [`wayside
// trace`](docs/operations/inspecting.md#trace-a-client).
// Input: `client` (an address), `payload` (`true`); both optional.

// serveTrace streams a trace until the client disconnects, a write to it blocks for
// Options.RequestTimeout, the client is no longer a superuser, or the server closes.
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
	ctx, cancel := context.WithCancel(r.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	watching.Go(func() {
		for s.stopping.Err() == nil && s.router.Authorize(r.WithContext(ctx), rest.Superuser) == nil {
			select {
			case <-ctx.Done():
				return
			case <-s.stopping.Done():
			case <-time.After(s.opts.RecheckInterval):
			}
		}

		cancel()
		_ = control.SetWriteDeadline(time.Now()) // interrupts a blocked write
	})
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Cache-Control", "no-store")
	out := writerFunc(func(p []byte) (int, error) {
		_ = control.SetWriteDeadline(time.Now().Add(s.opts.RequestTimeout)) // the write reports a closed connection
		// Checked afterward, because the new deadline may have replaced that of a closing server.
		if err := ctx.Err(); err != nil {
			_ = control.SetWriteDeadline(time.Now())
			return 0, err
		}

		return w.Write(p)
	})
	_ = trace.Stream(ctx, out, control.Flush) // an error means that the client has disconnected or stalled

	return nil
}

// writerFunc adapts a function to io.Writer.
type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
