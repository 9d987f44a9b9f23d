package admin

import (
	"net/http"
	httppprof "net/http/pprof"
	"runtime/pprof"

	"wayside/edge/admin/rest"
)

// ProfilePath is followed by "/cpu" or by the name of a profile of package runtime/pprof.
const ProfilePath = "/admin/v2/wayside/profile"

// Endpoint GET /profile/{name} (superuser): Returns a [profile](#profiles).

// serveProfile writes a profile for "go tool pprof". The parameters are those of package net/http/pprof.
func serveProfile(w http.ResponseWriter, r *http.Request) error {
	switch name := r.PathValue("name"); {
	case r.Header.Get("Origin") != "":
		return rest.Errorf(http.StatusForbidden, "web pages of other origins cannot read a profile")
	case name == "cpu":
		httppprof.Profile(w, r)
	case pprof.Lookup(name) != nil:
		httppprof.Handler(name).ServeHTTP(w, r)
	default:
		return rest.Errorf(http.StatusNotFound, "there is no profile %q; use cpu, goroutine or heap", name)
	}

	return nil
}
