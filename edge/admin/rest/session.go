package rest

import (
	"context"
	"net"
	"net/http"
	"time"

	"wayside/edge"
)

// A browser keeps the token of its session in two halves, and needs both. Scripts cannot read the half in the
// cookie. The other half is in the page's local storage and is sent in sessionHeader, which pages of other origins
// can neither read nor send. So a cookie alone grants nothing: not to a forged request or WebSocket upgrade, and
// not to a server on another port of this host, to which browsers also send it.
const (
	// SessionPath is where a POST with a password or token starts a session, and a DELETE ends it.
	SessionPath = "/admin/v2/wayside/session"

	sessionHeader   = "Wayside-Session"
	sessionLifetime = 7 * 24 * time.Hour
)

// HandleSessions registers the routes of SessionPath.
func (rt *Router) HandleSessions() {
	rt.register("POST "+SessionPath, Authenticated, rt.signIn)
	rt.register("DELETE "+SessionPath, Public, rt.signOut)
}

// Endpoint POST /session (authenticated): Starts a [session](#sessions) for the password or token in `Authorization`.

func (rt *Router) signIn(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), rt.cfg.Timeout)
	defer cancel()

	identity, err := rt.authorize(r.WithContext(ctx), Authenticated)
	hasSecret := (identity.Method == "basic" || identity.Method == "token") && !identity.Session
	if err == nil && (!hasSecret || rt.cfg.Sessions == nil) {
		err = Errorf(http.StatusBadRequest,
			"A session requires auth.enabled, and a password or token in the Authorization header")
	}

	if err != nil {
		rt.WriteError(w, r, err)
		return
	}

	token := rt.cfg.Sessions.Start(identity, sessionLifetime)
	half := len(token) / 2
	http.SetCookie(w, sessionCookie(r, token[half:], int(sessionLifetime.Seconds())))
	w.Header().Set("Cache-Control", "no-store")
	rt.cfg.Logger.Info("signed in", "role", identity.Role, "from", r.RemoteAddr)
	_ = writeResponse(w, map[string]string{"key": token[:half]}) // a string is always encodable
}

// Endpoint DELETE /session (public): Ends the request's session.

func (rt *Router) signOut(w http.ResponseWriter, r *http.Request) {
	if rt.cfg.Sessions != nil {
		rt.cfg.Sessions.End(sessionToken(r))
	}

	http.SetCookie(w, sessionCookie(r, "", -1))
	w.WriteHeader(http.StatusNoContent)
}

// sessionCookie returns the cookie for the origin of r. Its name has the port, because a host may run several brokers.
func sessionCookie(r *http.Request, value string, maxAge int) *http.Cookie {
	_, port := SplitHostPort(r.Host)
	name := "wayside" + port
	if r.TLS != nil {
		name = "__Host-" + name // Browsers then do not let a page without TLS replace it.
	}

	return &http.Cookie{
		Name:     name,
		Value:    value,
		Path:     "/",
		MaxAge:   maxAge,
		HttpOnly: true,
		Secure:   r.TLS != nil,
		SameSite: http.SameSiteStrictMode,
	}
}

// sessionToken joins the halves that r has.
func sessionToken(r *http.Request) string {
	token := r.Header.Get(sessionHeader)
	if cookie, err := r.Cookie(sessionCookie(r, "", 0).Name); err == nil {
		token += cookie.Value
	}

	return token
}

// IsLocal reports whether r has come through the Unix socket, whose clients are [edge.LocalPrincipal].
func IsLocal(r *http.Request) bool {
	c := Conn(r)
	if c == nil {
		return false
	}

	_, isUnix := c.LocalAddr().(*net.UnixAddr)

	return isUnix
}

// localIdentity is the identity of a request that IsLocal.
var localIdentity = edge.Identity{Role: edge.LocalPrincipal, Method: "socket"}
