package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
)

// link is an HTTP proxy for the CONNECT method. While it is cut, it has no tunnels and refuses new ones.
type link struct {
	listener net.Listener
	server   http.Server
	serving  sync.WaitGroup

	mu  sync.Mutex
	up  context.Context // ends when the link is cut
	cut context.CancelFunc
}

func newLink() (*link, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	l := &link{listener: listener}
	l.up, l.cut = context.WithCancel(context.Background())
	l.server.Handler = l
	l.server.ReadHeaderTimeout = timeout
	l.serving.Go(func() { _ = l.server.Serve(listener) }) // until close

	return l, nil
}

func (l *link) current() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.up
}

func (l *link) isUp() bool { return l.current().Err() == nil }

func (l *link) set(up bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if !up {
		l.cut()
	} else if l.up.Err() != nil {
		l.up, l.cut = context.WithCancel(context.Background())
	}
}

func (l *link) close() {
	l.set(false)
	l.server.Close()
	l.serving.Wait()
}

// ServeHTTP runs one tunnel until either side closes it or the link is cut.
func (l *link) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect {
		w.WriteHeader(http.StatusMethodNotAllowed)
		return
	}

	tunnel, end := context.WithCancel(l.current())
	defer end()

	cloud, err := new(net.Dialer).DialContext(tunnel, "tcp", r.Host)
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}

	broker, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		cloud.Close()
		return
	}

	// Any error ends the tunnel, and the uplink reports it.
	_, _ = io.WriteString(broker, "HTTP/1.1 200 OK\r\n\r\n")
	var copying sync.WaitGroup

	copying.Go(func() {
		defer end()

		_, _ = io.Copy(cloud, broker)
	})

	copying.Go(func() {
		defer end()

		_, _ = io.Copy(broker, cloud)
	})
	<-tunnel.Done()
	cloud.Close()
	broker.Close()
	copying.Wait()
}
