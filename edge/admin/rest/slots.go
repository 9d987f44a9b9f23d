package rest

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"wayside/edge/conn/listener"
)

const (
	// smallBody is the largest request body, in bytes, that all connections may decode at once.
	smallBody = 4 << 10
	// concurrentReads is the number of GET requests that are served at once.
	concurrentReads = 2
	// transferGrace is the time for which a request may wait for its client while others wait for its slot.
	transferGrace = time.Second
)

// requestSlots bounds the memory of requests in progress. Roles and hosts take turns.
type requestSlots struct {
	turns   listener.Turns
	waiting atomic.Int32
}

func newRequestSlots(n int) *requestSlots { return &requestSlots{turns: listener.Turns{Slots: n}} }

// slotsFor returns the slots that r needs, or nil. A JSON body takes ten times its size when decoded, and a
// listing or a peeked message can take megabytes until it is written. Lookups and health checks never wait.
func (rt *Router) slotsFor(r *http.Request) *requestSlots {
	switch {
	case hasLargeBody(r):
		return rt.bodies
	case isRead(r) && !isCheapRead(r.URL.Path):
		return rt.reads
	}

	return nil
}

func hasLargeBody(r *http.Request) bool { return r.ContentLength < 0 || r.ContentLength > smallBody }

func isCheapRead(path string) bool {
	return !strings.HasPrefix(path, "/admin/") || strings.HasPrefix(path, "/admin/v2/brokers/")
}

// acquire blocks until r may run, or returns the error of its context. The caller must call release
// when the response is written.
func (s *requestSlots) acquire(r *http.Request) (release func(), err error) {
	host, _ := SplitHostPort(r.RemoteAddr)
	owner := Role(r) + " " + host
	s.waiting.Add(1)
	defer s.waiting.Add(-1)

	if err := s.turns.Take(r.Context(), owner); err != nil {
		return nil, err
	}

	return func() { s.turns.Done(owner, false) }, nil
}

// transfer calls fn, which reads from or writes to the client of w while it holds a slot. If that takes
// longer than grace and another request waits, it makes the connection fail.
func (s *requestSlots) transfer(w http.ResponseWriter, grace time.Duration, fn func()) {
	var watching sync.WaitGroup
	done := make(chan struct{})
	defer watching.Wait()
	defer close(done)

	watching.Go(func() {
		for delay := grace; ; delay = transferGrace / 10 {
			select {
			case <-done:
				return
			case <-time.After(delay):
			}

			if s.waiting.Load() > 0 {
				control := http.NewResponseController(w)
				_ = control.SetReadDeadline(time.Now()) // these fail only if the connection is closed
				_ = control.SetWriteDeadline(time.Now())
				return
			}
		}
	})
	fn()
}

// slotWriter writes the response of a request that holds a slot. Only its writes count toward transferGrace, and not
// the time that the broker takes to produce them.
type slotWriter struct {
	http.ResponseWriter
	slots *requestSlots
	spent time.Duration
}

func (w *slotWriter) Write(p []byte) (n int, err error) {
	began := time.Now()
	w.slots.transfer(w.ResponseWriter, transferGrace-w.spent, func() { n, err = w.ResponseWriter.Write(p) })
	w.spent += time.Since(began)

	return n, err
}

// serve calls h and writes its value, while it holds a slot.
func (s *requestSlots) serve(w http.ResponseWriter, r *http.Request, h Handler) error {
	readBody := func() {
		body, _ := io.ReadAll(r.Body) // h gets the error when it reads on
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	}
	if r.ContentLength > 0 && !hasLargeBody(r) { // it needs no slot, so a client that withholds it delays nobody
		readBody()
	}

	release, err := s.acquire(r)
	if err != nil {
		return err
	}
	defer release()

	if hasLargeBody(r) {
		s.transfer(w, transferGrace, readBody)
	}

	value, err := h(r)
	if err != nil {
		return err
	}

	return writeResponse(&slotWriter{ResponseWriter: w, slots: s}, value)
}

// LimitConcurrency returns a handler that runs h for at most n requests at once. Hosts take turns, and a
// client that takes more than a second to receive its response is disconnected if another request waits.
func (rt *Router) LimitConcurrency(n int, h http.Handler) http.Handler {
	slots := newRequestSlots(n)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release, err := slots.acquire(r)
		if err != nil {
			rt.WriteError(w, r, err)
			return
		}
		defer release()

		h.ServeHTTP(&slotWriter{ResponseWriter: w, slots: slots}, r)
	})
}
