package admin

import (
	"net/http"

	"wayside/edge/admin/rest"
)

// The estimated memory of a connection in net/http, in bytes: buffers, two goroutines and a request.
const (
	dataConnBytes    = 32 << 10
	dataConnTLSBytes = 40 << 10 // TLS adds this much.
)

// maxKeptAlive is the number of admitted connections above which each is closed after its response.
const maxKeptAlive = 64

// admitData implements rest.Config.AdmitData. It admits a connection that has made an authorized request to a
// data endpoint, so devices that wait for the disk or keep a WebSocket open cannot lock out an operator.
func (s *Server) admitData(w http.ResponseWriter, r *http.Request) error {
	c, ok := r.Context().Value(connKey{}).(*httpConn)
	if !ok {
		return nil
	}

	if err := c.Admit(rest.Role(r), nil); err != nil {
		return rest.Errorf(http.StatusServiceUnavailable, "The connection is refused: %v", err)
	}

	if r.Method == http.MethodGet { // a WebSocket or a trace, which ends with the connection
		c.Watch(rest.Identity(r), rest.Credentials(r))
	}

	if err := s.chargeConn(c, r); err != nil {
		w.Header().Set("Connection", "close")
		return rest.Errorf(http.StatusServiceUnavailable,
			"No memory is left for another connection: retry, or raise limits.memory")
	}

	if s.listener.Admitted() <= maxKeptAlive {
		w.Header().Del("Connection")
	} else {
		w.Header().Set("Connection", "close")
	}

	return nil
}

// chargeConn charges the memory of c, which has carried r, unless it has a charge already.
func (s *Server) chargeConn(c *httpConn, r *http.Request) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.charge.Bytes() == 0 {
		c.charge, err = s.opts.Broker.Reserve(c.Client(), connBytes(r), "an HTTP connection")
	}

	return err
}

// connBytes estimates the memory of the connection of r.
func connBytes(r *http.Request) int64 {
	const fieldBytes = 100
	n := dataConnBytes + 2*len(r.RequestURI)
	if r.TLS != nil {
		n += dataConnTLSBytes
	}

	for name, values := range r.Header {
		for _, value := range values {
			n += fieldBytes + len(name) + len(value)
		}
	}

	return int64(n)
}
