package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync/atomic"

	"wayside/edge/activity"
	"wayside/edge/admin/console"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/internal/publish"
	"wayside/edge/admin/internal/tenancy"
	"wayside/edge/admin/internal/topics"
	"wayside/edge/admin/internal/wsapi"
	"wayside/edge/admin/metrics"
	"wayside/edge/admin/rest"
	"wayside/edge/clients"
	"wayside/edge/listener"
	"wayside/edge/tap"
)

// maxHeader bounds the request header in bytes. A topic name of 2 KiB takes 18 KiB if it is escaped
// twice.
const maxHeader = 32 << 10

// Server serves the HTTP API of one broker.
type Server struct {
	opts       Options
	backend    *backend.Backend
	router     *rest.Router
	dataRouter *rest.Router // serves the data listeners
	dataConns  dataConns
	publish    *publish.Service
	publishers publishers
	http       *http.Server
	websocket  *wsapi.Server
	logLimiter listener.LogLimiter
	closing    atomic.Bool        // Close has been called
	stopTraces context.Context    // done when shutdown begins
	cancel     context.CancelFunc // cancels all requests
}

// New returns a server that is ready for Serve. It fails if the collectors in o conflict.
func New(o Options) (*Server, error) {
	if o.Registry == nil {
		o.Registry = clients.NewRegistry(o.Clock)
	}
	s := &Server{opts: o, logLimiter: listener.LogLimiter{Log: o.Logger}}
	s.backend = backend.New(o.Broker, o.Logger, o.Cluster, backend.Listeners{
		Listener: o.Listener, TLSListener: o.TLSListener,
		PulsarPort: o.PulsarPort, PulsarTLSPort: o.PulsarTLSPort,
		Advertised: o.Advertised, AdvertisedTLS: o.AdvertisedTLS,
	})
	s.dataConns = dataConns{
		memory: o.Broker.Memory(), limit: o.DataConnections, perHost: o.DataConnectionsPerHost,
		keepAlive: o.Connections, hosts: map[string]int{},
	}
	base, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	httpClients, webSocketClients := o.Registry.FrontEnd(clients.HTTP), o.Registry.FrontEnd(clients.WebSocket)
	s.publishers = publishers{clients: httpClients, byKey: map[publisherKey]*publisher{}}
	s.publish = publish.New(base, publish.Options{
		Broker: o.Broker, Clock: o.Clock, MaxMessageSize: o.MaxMessageSize, Timeout: o.RequestTimeout, StallTimeout: o.StallTimeout,
		Done: s.publishers.done,
	})
	routing := rest.Config{
		Broker: o.Broker, Logger: o.Logger, LogLimiter: &s.logLimiter,
		Authenticator: o.Authenticator, KnownHost: o.KnownHost, Timeout: o.RequestTimeout,
		MaxBody: o.MaxBody, Origins: o.Origins, AdmitData: s.dataConns.admit,
		HTTPClients: httpClients, WebSocketClients: webSocketClients,
	}
	s.websocket = wsapi.New(wsapi.Options{
		Broker: o.Broker, Logger: o.Logger, LogLimiter: &s.logLimiter, Authenticator: o.Authenticator, MaxMessageSize: o.MaxMessageSize,
		Clients: webSocketClients,
	})
	s.router = rest.NewRouter(routing)
	routing.AdmitData = func(w http.ResponseWriter, r *http.Request) error {
		trustHost(r) // not on the admin listeners, where a device could then lock out an operator
		return s.dataConns.admit(w, r)
	}
	s.dataRouter = rest.NewRouter(routing)
	s.registerDataRoutes(s.router)
	s.registerDataRoutes(s.dataRouter)
	if err := s.registerRoutes(); err != nil {
		return nil, err
	}
	s.http = &http.Server{
		Handler: s,
		BaseContext: func(l net.Listener) context.Context {
			return context.WithValue(base, routerKey{}, l.(routedListener).router)
		},
		ConnContext:       connContext,
		ReadHeaderTimeout: o.HeaderTimeout,
		ReadTimeout:       o.ReadTimeout,
		WriteTimeout:      o.ReadTimeout + o.RequestTimeout + o.HeaderTimeout,
		IdleTimeout:       o.IdleTimeout,
		MaxHeaderBytes:    maxHeader,
		ErrorLog:          slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
	var stop context.CancelFunc
	s.stopTraces, stop = context.WithCancel(base)
	s.http.RegisterOnShutdown(stop)
	return s, nil
}

func (s *Server) registerRoutes() error {
	o, rt := &s.opts, s.router
	clients := o.Clients
	if clients == nil {
		clients = func() int { return -1 }
	}

	scrape, err := metrics.NewHandler(s.backend, metrics.Options{
		Version: o.Version, MaxTopics: o.MetricsTopics, MaxSubscriptions: o.MetricsSubscriptions,
		Health: s.health, Clients: clients, Collectors: append(slices.Clip(o.Collectors), s.dataCollector()), LogLimiter: &s.logLimiter,
	})
	if err != nil {
		return fmt.Errorf("set up metrics: %w", err)
	}
	if o.AuthenticateMetrics {
		scrape = rt.RequireCredentials(scrape)
	}
	rt.HandlePublic("GET /metrics", scrape)

	s.healthRoutes(rt)
	console.Register(rt, s.backend, console.Options{
		Version: o.Version, Clock: o.Clock, StatusTopics: o.StatusTopics, History: o.History, ResidentMemory: o.ResidentMemory,
		Activity: cmp.Or(o.Activity, activity.NewTracker(activity.Uptime())), Progress: o.Progress,
		Health: s.health, Clients: clients, Sections: s.sections, Registry: o.Registry,
	})
	tenancy.Register(rt, s.backend, o.IgnoreUnsupportedPolicies)
	topics.Register(rt, s.backend)
	rt.HandleData("GET "+tap.Path, rest.Superuser, s.serveTrace)
	for _, r := range o.Routes {
		rt.Handle(r.Pattern, r.Permission, r.Handler)
	}
	return nil
}

// Serve serves requests until Close is called, ctx ends or a listener fails. It returns an error
// only in the last case.
func (s *Server) Serve(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() {
		s.cancel()
		_ = s.http.Close()
	})
	defer stop()
	done := make(chan error, 4)
	n := 0
	serve := func(l net.Listener, secure bool, router *rest.Router) {
		if l == nil {
			return
		}
		limited := newLimitListener(l, s.opts.Connections, &s.logLimiter)
		limited.admission.Clients, limited.plain = s.publishers.clients, !secure
		if router == s.dataRouter { // a burst of TLS handshakes needs seconds to yield its first request
			limited.admission.OverloadAfter = max(limited.admission.OverloadAfter, s.opts.HeaderTimeout)
		}
		if l = limited; secure {
			l = s.opts.Secure(l)
		}
		n++
		go func() { done <- s.http.Serve(routedListener{l, router}) }()
	}
	serve(s.opts.Listener, false, s.router)
	serve(s.opts.TLSListener, true, s.router)
	serve(s.opts.DataListener, false, s.dataRouter)
	serve(s.opts.DataTLSListener, true, s.dataRouter)
	err := <-done
	if !errors.Is(err, http.ErrServerClosed) {
		_ = s.http.Close() // stop the other listeners too
	}
	for range n - 1 {
		<-done //nolint:errcheck // only the first error is reported
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("serve admin: %w", err)
}

// Close stops accepting connections and waits for the requests in progress. When ctx ends, it
// aborts them and returns an error. Once Close is called, the broker reports that it is not ready.
func (s *Server) Close(ctx context.Context) error {
	s.closing.Store(true)
	defer s.cancel()
	websockets := make(chan error, 1) // net/http does not track hijacked connections
	go func() { websockets <- s.websocket.Close(ctx) }()
	err := cmp.Or(s.http.Shutdown(ctx), <-websockets)
	for _, l := range []net.Listener{s.opts.Listener, s.opts.TLSListener, s.opts.DataListener, s.opts.DataTLSListener} {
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

// routedListener is a listener together with the router for its requests.
type routedListener struct {
	net.Listener
	router *rest.Router
}

// routerKey is the context key of a request's *rest.Router.
type routerKey struct{}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Under load, keep-alive connections must not use up the connection limit.
	if isCrowded(r) {
		w.Header().Set("Connection", "close")
	}
	defer trackRequest(r)()
	publish.NormalizeURL(r.URL)
	router, _ := r.Context().Value(routerKey{}).(*rest.Router)
	cmp.Or(router, s.router).ServeHTTP(w, r)
}
