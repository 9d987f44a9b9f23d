package rest

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/conn/listener"
	"wayside/edge/memory"
)

// DataHandler serves a route that carries messages. It writes its own response, or hijacks the
// connection. If it returns an error, it must have done neither.
type DataHandler func(w http.ResponseWriter, r *http.Request) error

// identityKey is the context key of a data request's edge.Identity.
type identityKey struct{}

// Identity returns the authenticated client of a request that a DataHandler received. It is the
// zero value if authentication is disabled.
func Identity(r *http.Request) edge.Identity {
	identity, _ := r.Context().Value(identityKey{}).(edge.Identity)
	return identity
}

// connKey is the context key of a request's *listener.Conn.
type connKey struct{}

// WithConn returns the context for the requests of a connection.
func WithConn(ctx context.Context, c *listener.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// Conn returns the connection of r, or nil if r has not come from a listener.
func Conn(r *http.Request) *listener.Conn {
	c, _ := r.Context().Value(connKey{}).(*listener.Conn)
	return c
}

// HandleData registers a route that carries messages. Unlike with Handle, h has no deadline, no
// body limit and no concurrency slot, so it must charge its memory itself, and successful requests
// are not logged. Web pages may use the route if they are same-origin or listed in Config.Origins.
// That also applies to GET, because browsers do not restrict WebSocket connections.
//
// If p is Authenticated, h checks the permissions of Role(r) itself.
func (rt *Router) HandleData(pattern string, p Permission, h DataHandler) {
	rt.data[pattern] = true
	if root := firstSegment(pattern); root != "admin" && !slices.Contains(rt.dataRoots, root) {
		rt.dataRoots = append(rt.dataRoots, root)
	}

	rt.register(pattern, p, func(w http.ResponseWriter, r *http.Request) {
		r, err := rt.admitData(w, r, p)
		if err == nil {
			err = h(w, r)
		}

		if err != nil {
			rt.writeDataError(w, r, err)
		}
	})
	if path, ok := strings.CutPrefix(pattern, "POST "); ok {
		rt.mux.HandleFunc("OPTIONS "+path, rt.preflight)
	}
}

// isData reports whether r is meant for a route of HandleData, even if it matches none. Streams below
// /admin are for operators, and do not count.
func (rt *Router) isData(r *http.Request) bool {
	return slices.Contains(rt.dataRoots, firstSegment(r.URL.Path))
}

// firstSegment returns the first segment of a path or of a pattern's path.
func firstSegment(path string) string {
	_, path, _ = strings.Cut(path, "/")
	segment, _, _ := strings.Cut(path, "/")
	return segment
}

// OnBehalfOf returns a context with which what the request r creates counts against role and r's host.
func OnBehalfOf(ctx context.Context, r *http.Request, role string) context.Context {
	host, _ := SplitHostPort(r.RemoteAddr)
	return memory.WithOwner(catalog.WithRole(ctx, role), memory.NewOwner(role, host))
}

// admitData checks everything that precedes a DataHandler, and returns r with its client's identity.
func (rt *Router) admitData(w http.ResponseWriter, r *http.Request, p Permission) (*http.Request, error) {
	if err := rt.checkOrigin(w, r); err != nil {
		return r, err
	}

	identity, err := rt.authorize(r, p)
	r = r.WithContext(context.WithValue(OnBehalfOf(r.Context(), r, identity.Role), identityKey{}, identity))
	if err == nil && rt.cfg.AdmitData != nil {
		err = rt.cfg.AdmitData(w, r)
	}

	return r, err
}

// retryAfter is the value of the Retry-After header, in seconds.
const retryAfter = "5"

func (rt *Router) writeDataError(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, edge.ErrUnauthorized) && !errors.As(err, new(*edge.HintError)) {
		err = Reword(err, edge.ErrUnauthorized, "Role %s is not authorized to %s %s",
			Role(r), dataAction(r), pathTopic(r))
	}

	switch Status(err) {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		w.Header().Set("Retry-After", retryAfter)
	}

	if r.ContentLength != 0 {
		w.Header().Set("Connection", "close") // Otherwise net/http would wait for the unread body first.
	}

	rt.WriteError(w, r, err)
}

// checkOrigin rejects a request from a web page that is not allowed, and lets other pages read the response.
func (rt *Router) checkOrigin(w http.ResponseWriter, r *http.Request) error {
	if err := rt.pages.Check(r); err != nil {
		return Errorf(http.StatusForbidden, "%v", err)
	}

	origin := r.Header.Get("Origin")
	if origin == "" {
		return nil
	}

	w.Header().Set("Access-Control-Allow-Origin", origin)
	w.Header().Set("Access-Control-Expose-Headers", "Retry-After")
	w.Header().Set("Vary", "Origin")

	return nil
}

// preflight answers the CORS preflight request for a data route.
func (rt *Router) preflight(w http.ResponseWriter, r *http.Request) {
	if err := rt.checkOrigin(w, r); err != nil {
		rt.WriteError(w, r, err)
		return
	}

	w.Header().Set("Access-Control-Allow-Methods", http.MethodPost)
	w.Header().Set("Access-Control-Allow-Headers", "Authorization, Content-Type")
	w.Header().Set("Access-Control-Max-Age", "600")
	w.WriteHeader(http.StatusNoContent)
}
