package http

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"wayside/edge/admin/rest"
	"wayside/edge/memory"
)

// steadyReader returns that many bytes each second, without end.
type steadyReader int

func (r steadyReader) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	return min(len(p), int(r)), nil
}

func TestUploadNeedsAMinimumRate(t *testing.T) {
	for name, c := range map[string]struct {
		rate    steadyReader
		aborted bool
	}{
		"fast enough": {minRate, false},
		"too slow":    {minRate / 2, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := &bodyReader{memory: memory.NewLimiter(32 << 20), timeout: time.Minute, stall: 5 * time.Second}
			r := &request{
				Request: &http.Request{Body: io.NopCloser(c.rate), ContentLength: 15 * int64(c.rate)},
				ctx:     t.Context(),
				conn:    http.NewResponseController(httptest.NewRecorder()),
			}
			_, lease, err := b.read(r, nil, decodedBytes)
			lease.Release()
			if (err != nil) != c.aborted || (err != nil && rest.Status(err) != http.StatusRequestTimeout) {
				t.Errorf("%s: error = %v, want an abort with status 408: %t", name, err, c.aborted)
			}
		})
	}
}
