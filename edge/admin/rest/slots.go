package rest

import (
	"net/http"
	"strings"
)

const (
	// smallBody is the largest request body, in bytes, that all connections may decode at once.
	smallBody = 4 << 10
	// concurrentReads is the number of GET requests that are served at once.
	concurrentReads = 2
)

// requestSlots bounds the memory of requests in progress. A JSON body takes ten times its size
// when decoded, and a listing or a peeked message can take megabytes until it is written.
type requestSlots struct {
	bodies chan struct{} // semaphore of requests with a large body
	reads  chan struct{} // semaphore of GET requests below /admin/
}

func newRequestSlots() requestSlots {
	return requestSlots{make(chan struct{}, 1), make(chan struct{}, concurrentReads)}
}

// acquire blocks until r may run, or returns the error of its context. The caller must call release
// when the response is written. Lookups and health checks never wait.
func (s requestSlots) acquire(r *http.Request) (release func(), err error) {
	var slots chan struct{}
	switch {
	case r.ContentLength < 0 || r.ContentLength > smallBody:
		slots = s.bodies
	case isRead(r) && !isCheapRead(r.URL.Path):
		slots = s.reads
	default:
		return func() {}, nil
	}
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func isCheapRead(path string) bool {
	return !strings.HasPrefix(path, "/admin/") || strings.HasPrefix(path, "/admin/v2/brokers/")
}
