package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	"wayside/edge/listener"
)

// maxHeader bounds a request's head: a topic name of 2 KiB, encoded twice, takes 18.
const maxHeader = 32 << 10

// maxSegments bounds the depth of a path, and with it the work of finding a route.
const maxSegments = 32

// Server answers HTTP for one broker.
type Server struct {
	opts       Options
	broker     *broker.Broker
	log        *slog.Logger
	mux        *http.ServeMux
	http       *http.Server
	started    time.Time // monotonic
	admission  admission
	closing    atomic.Bool
	open       atomic.Int64 // connections
	complaints listener.LogLimiter
	origins    http.CrossOriginProtection
	cancel     context.CancelFunc // ends the work on all requests
	inspecting chan struct{}      // semaphore: one request at a time reads and decompresses entries
	patterns   []string           // of the routes that handle has registered
}

// New makes a server; nothing is served before Serve. It fails when the metrics handed
// in contradict each other.
func New(o Options) (*Server, error) {
	s := &Server{opts: o, broker: o.Broker, log: o.Logger, mux: http.NewServeMux(), started: time.Now(), admission: newAdmission()}
	s.complaints.Log, s.inspecting = o.Logger, make(chan struct{}, 1)
	metrics, err := s.metricsHandler()
	if err != nil {
		return nil, fmt.Errorf("set up metrics: %w", err)
	}
	s.mux.Handle("GET /metrics", s.protectMetrics(metrics))
	s.healthRoutes()
	s.statusRoutes()
	s.dashboardRoutes()
	s.backupRoutes()
	s.uplinkRoutes()
	s.brokerRoutes()
	s.clusterRoutes()
	s.tenantRoutes()
	s.namespaceRoutes()
	s.lookupRoutes()
	s.schemaRoutes()
	s.schemaPolicyRoutes()
	s.ruleRoutes()
	s.backlogRoutes()
	s.namespacePropertyRoutes()
	s.absentRoutes()
	s.permissionRoutes()
	s.transactionRoutes()
	for _, domain := range []string{edge.Persistent, edge.NonPersistent} {
		s.topicRoutes(domain)
		s.partitionRoutes(domain)
		s.subscriptionRoutes(domain)
		s.statsRoutes(domain)
		s.propertyRoutes(domain)
		s.inspectRoutes(domain)
		s.messageRoutes(domain)
		s.compactionRoutes(domain)
		s.expiryRoutes(domain)
	}
	base, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	s.http = &http.Server{
		Handler:           s,
		BaseContext:       func(net.Listener) context.Context { return base },
		ConnContext:       connContext,
		ConnState:         s.count,
		ReadHeaderTimeout: o.HeaderTimeout,
		ReadTimeout:       o.ReadTimeout,
		WriteTimeout:      o.ReadTimeout + o.RequestTimeout + o.HeaderTimeout,
		IdleTimeout:       o.IdleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
	return s, nil
}

// Serve answers requests until Close is called, the context ends or a listener fails. Only
// the last is an error.
func (s *Server) Serve(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() {
		s.cancel()
		_ = s.http.Close()
	})
	defer stop()
	ended := make(chan error, 2)
	n := 0
	serve := func(l net.Listener) {
		n++
		go func() { ended <- s.http.Serve(l) }()
	}
	if s.opts.Listener != nil {
		serve(limit(s.opts.Listener, s.opts.Connections, &s.complaints))
	}
	if s.opts.TLSListener != nil {
		serve(s.opts.Secure(limit(s.opts.TLSListener, s.opts.Connections, &s.complaints)))
	}
	err := <-ended
	if !errors.Is(err, http.ErrServerClosed) {
		_ = s.http.Close() // one does not serve without the other
	}
	for range n - 1 {
		<-ended
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("serve admin: %w", err)
}

// Close stops accepting, lets the requests under way finish until the context ends, and
// cuts the rest. From its call on the broker reports that it is not ready.
func (s *Server) Close(ctx context.Context) error {
	s.closing.Store(true)
	defer s.cancel()
	err := s.http.Shutdown(ctx)
	for _, l := range []net.Listener{s.opts.Listener, s.opts.TLSListener} {
		if l != nil {
			_ = l.Close() // Serve may never have been called
		}
	}
	if err != nil {
		s.cancel()
		_ = s.http.Close()
		return fmt.Errorf("stop admin: %w", err)
	}
	return nil
}

// ServeHTTP finds the route. The mux answers in its own words what has none, so that is
// done here.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.open.Load() > max(int64(s.opts.Connections)/2, browserConnections) { // idle ones are not to fill the lobby
		w.Header().Set("Connection", "close")
	}
	defer trackRequest(r)()
	r.Body = http.MaxBytesReader(w, r.Body, s.opts.MaxBody)
	if s.opts.Authenticator == nil { // otherwise permit checks the requests of the anonymous role
		if err := s.checkHost(r); err != nil {
			s.answer(w, r, err)
			return
		}
	}
	r, ok := tidied(r)
	if !ok {
		s.answer(w, r, refuse(http.StatusNotFound, "Not found"))
		return
	}
	if s.origins.Check(r) != nil {
		s.answer(w, r, refuse(http.StatusForbidden, "A page of another site may not change anything here"))
		return
	}
	route, pattern := s.mux.Handler(r)
	if pattern != "" {
		s.mux.ServeHTTP(w, r)
		return
	}
	var probe probe
	route.ServeHTTP(&probe, r)
	if allow := probe.Header().Get("Allow"); allow != "" {
		w.Header().Set("Allow", allow)
		s.answer(w, r, refuse(http.StatusMethodNotAllowed, "Method %s is not allowed here", r.Method))
		return
	}
	s.answer(w, r, refuse(http.StatusNotFound, "Not found"))
}

// tidied drops one slash at the end of the path, as Pulsar does. Paths with empty or
// dotted parts are nowhere: the mux would redirect them, and clients that follow lose
// method and body.
func tidied(r *http.Request) (*http.Request, bool) {
	escaped := r.URL.EscapedPath()
	if escaped == "/" {
		return r, true
	}
	trimmed := strings.TrimSuffix(escaped, "/")
	if !strings.HasPrefix(trimmed, "/") || path.Clean(trimmed) != trimmed || strings.Count(trimmed, "/") > maxSegments {
		return r, false
	}
	if trimmed == escaped {
		return r, true
	}
	clone, u := *r, *r.URL
	u.Path, u.RawPath = strings.TrimSuffix(u.Path, "/"), strings.TrimSuffix(u.RawPath, "/")
	clone.URL = &u
	return &clone, true
}

// probe takes what the mux says about a request without a route.
type probe struct{ header http.Header }

func (p *probe) Header() http.Header {
	if p.header == nil {
		p.header = http.Header{}
	}
	return p.header
}

func (p *probe) Write(b []byte) (int, error) { return len(b), nil }

func (p *probe) WriteHeader(int) {}

// handler does the work of one route. Its value goes out as write says.
type handler func(r *http.Request) (any, error)

// handle registers a route.
func (s *Server) handle(pattern string, h handler) {
	s.patterns = append(s.patterns, pattern)
	s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), s.opts.RequestTimeout)
		defer cancel()
		r = r.WithContext(ctx)
		role, err := s.permit(r, pattern)
		var value any
		var leave func()
		if err == nil {
			leave, err = s.admission.enter(r)
		}
		if err == nil {
			defer leave()
			value, err = h(r.WithContext(catalog.WithRole(ctx, role)))
		}
		if err == nil {
			err = write(w, value)
		}
		if err != nil {
			s.answer(w, r.WithContext(catalog.WithRole(ctx, role)), err)
			return
		}
		s.note(r, role)
	})
}

// topicHandler does the work of a route below a topic's name.
type topicHandler func(r *http.Request, name edge.TopicName) (any, error)

// handleTopic registers a route below the topics of a domain: method and rest of the
// path.
func (s *Server) handleTopic(domain, method, rest string, h topicHandler) {
	s.handle(method+" /admin/v2/"+domain+"/{tenant}/{namespace}/{topic}"+rest, func(r *http.Request) (any, error) {
		name, err := topicOf(r, domain)
		if err != nil {
			return nil, err
		}
		value, err := h(r, name)
		return value, ofTopic(err, name)
	})
}

// note logs what changed something.
func (s *Server) note(r *http.Request, role string) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		s.log.Info("admin request", "method", r.Method, "path", r.URL.EscapedPath(), "from", r.RemoteAddr, "role", role)
	}
}

// logRefusal logs a failed request: at WARN and rate limited, or at DEBUG if it is routine.
func (s *Server) logRefusal(r *http.Request, status int, err error) {
	const longest = "%.512s" // paths and errors contain client input
	host, _ := hostAndPort(r.RemoteAddr)
	role, path := roleOf(r), fmt.Sprintf(longest, r.URL.EscapedPath())
	args := []any{"method", fmt.Sprintf(longest, r.Method), "path", path, "from", r.RemoteAddr, "role", role, "status", status, "err", fmt.Sprintf(longest, err)}
	message := "admin request refused"
	switch {
	case status == http.StatusUnauthorized: // logged by permit, which knows the cause
		return
	case status == http.StatusNotFound && (r.Method == http.MethodGet || r.Method == http.MethodHead) && !strings.HasPrefix(path, "/lookup/"),
		errors.Is(r.Context().Err(), context.Canceled): // tools probe for objects, and clients go away
		s.log.Debug(message, args...)
		return
	case status >= http.StatusInternalServerError:
		message = "admin request failed"
	}
	s.complaints.AboutObject(host, message, fmt.Sprint(role, r.Method, path, status), args...)
}

// answer logs and writes a refusal.
func (s *Server) answer(w http.ResponseWriter, r *http.Request, err error) {
	verdict := judge(err)
	s.logRefusal(r, verdict.status, err)
	body, err := encode(reason{verdict.reason})
	if err != nil { // a struct of one string
		body = []byte("{}")
	}
	writeBytes(w, verdict.status, "application/json", body)
}
