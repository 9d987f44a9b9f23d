//go:build !lean

package systemtest

import (
	"regexp"
	"strings"
	"testing"
)

// endpointRow matches the start of a row in the table of Wayside's endpoints: the method, the path and any permission.
var endpointRow = regexp.MustCompile("(?m)^\\| `([A-Z]+) (/[^`]*)`(?: \\(`([a-z-]+)`\\))? \\|")

// The table is generated from comments. Only a running broker shows whether they name its routes and permissions.
func TestHTTPReferenceHasWaysidesEndpointsWithTheirPermissions(t *testing.T) {
	t.Parallel()
	const prefix = "/admin/v2/wayside"

	documented := map[string]string{}
	for _, m := range endpointRow.FindAllStringSubmatch(readRepoFile(t, "docs/reference/http-api.md"), -1) {
		if !strings.HasPrefix(m[2], "/wayside/") { // Those follow the path of a topic.
			documented[m[1]+" "+prefix+m[2]] = m[3]
		}
	}

	s := serveAccessSite(t, "anonymous_role: guest", "")
	for _, route := range s.spy.routers[0].Routes() {
		if !strings.Contains(route.Pattern, " "+prefix+"/") {
			continue
		}

		want := strings.TrimPrefix(route.Permission.String(), "superuser")
		if got, ok := documented[route.Pattern]; !ok || got != want {
			t.Errorf("the page lacks %s with the permission %s", route.Pattern, route.Permission)
		}

		delete(documented, route.Pattern)
	}

	for pattern := range documented {
		if !strings.Contains(pattern, prefix+"/hub/") { // This broker is not a hub.
			t.Errorf("the page has %s, which the broker lacks", pattern)
		}
	}
}
