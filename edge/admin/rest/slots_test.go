package rest

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// slowClient takes delay for each write, and records whether the server has made its connection fail.
type slowClient struct {
	*httptest.ResponseRecorder
	delay    time.Duration
	isCutOff bool
}

func (c *slowClient) Write(p []byte) (int, error) {
	time.Sleep(c.delay)
	return c.ResponseRecorder.Write(p)
}

func (c *slowClient) SetWriteDeadline(time.Time) error {
	c.isCutOff = true
	return nil
}

type slowToEncode struct{}

func (slowToEncode) MarshalJSON() ([]byte, error) {
	time.Sleep(3 * transferGrace)
	return []byte("1"), nil
}

func TestOnlyTheClientsDelayCutsOffAResponse(t *testing.T) {
	for name, newHandler := range map[string]func() http.HandlerFunc{
		"a value": func() http.HandlerFunc {
			slots := newRequestSlots(1)

			return func(w http.ResponseWriter, r *http.Request) {
				_ = slots.serve(w, r, func(*http.Request) (any, error) { return slowToEncode{}, nil })
			}
		},
		"a stream": func() http.HandlerFunc {
			return new(Router).LimitConcurrency(1, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				for range 3 {
					time.Sleep(transferGrace)
					_, _ = w.Write([]byte("1"))
				}
			})).ServeHTTP
		},
	} {
		// The stream has three writes, whose delays add up.
		tooSlow := map[string]time.Duration{"a value": 2 * transferGrace, "a stream": transferGrace * 2 / 3}[name]
		for delay, want := range map[time.Duration]bool{transferGrace / 4: false, tooSlow: true} {
			synctest.Test(t, func(t *testing.T) {
				handler := newHandler()
				client := &slowClient{ResponseRecorder: httptest.NewRecorder(), delay: delay}
				go handler(client, httptest.NewRequest("GET", "/", nil))
				synctest.Wait()

				handler(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
				if client.isCutOff != want {
					t.Errorf("%s with %v for each write: cut off %t, want %t", name, delay, client.isCutOff, want)
				}
			})
		}
	}
}
