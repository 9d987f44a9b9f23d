package admin_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"wayside/edge/admin/admintest"
	"wayside/edge/admin/rest"
)

// referenceGroups are the sections of the generated part of docs/reference/http-api.md. A route belongs to
// the first section whose prefix it has. Its row names its permission unless that is the usual one of the section.
var referenceGroups = []struct{ title, prefix, usual string }{
	{
		"Subscriptions",
		"/admin/v2/{domain}/{tenant}/{namespace}/{topic}/subscription/{subscription}",
		"manage-subscription",
	},
	{"Topics", "/admin/v2/{domain}/{tenant}/{namespace}/{topic}", "tenant-admin"},
	{"Namespaces", "/admin/v2/namespaces/{tenant}/{namespace}", "tenant-admin"},
	{"Schemas", "/admin/v2/schemas/{tenant}/{namespace}/{topic}", "lookup"},
	{"Transactions", "/admin/v3/transactions", "superuser"},
	{"Clusters, tenants, lookup and other paths", "", "superuser"},
}

// routeTables returns a Markdown table for each group, with one row for each path and permission.
func routeTables(routes []rest.Route) string {
	type row struct{ path, permission, note string }
	declared := map[string]rest.Permission{}

	for _, r := range routes {
		declared[r.Pattern] = r.Permission
	}

	methods := map[row][]string{}
	for _, r := range routes {
		method, path, _ := strings.Cut(r.Pattern, " ")
		key := row{path: strings.TrimSuffix(path, "{$}"), permission: r.Permission.String()}
		if declared[strings.Replace(r.Pattern, "/non-persistent/", "/persistent/", 1)] == r.Permission &&
			strings.Contains(path, "/non-persistent/") {
			continue // the row of the persistent route covers it
		}

		if strings.Contains(path, "/persistent/") {
			key.path = strings.Replace(path, "/persistent/", "/{domain}/", 1)
			if declared[strings.Replace(r.Pattern, "/persistent/", "/non-persistent/", 1)] != r.Permission {
				key.note = " (persistent only)"
			}
		}

		methods[key] = append(methods[key], method)
	}

	var out strings.Builder
	for _, group := range referenceGroups {
		fmt.Fprintf(&out, "\n### %s\n\n", group.title)
		if group.prefix != "" {
			fmt.Fprintf(&out, "`...` stands for `%s`.\n", group.prefix)
		}

		fmt.Fprintf(&out, "The permission is `%s`, unless a row names another.\n\n", group.usual)
		var lines []string
		for key, list := range methods {
			path, ok := strings.CutPrefix(key.path, group.prefix)
			if !ok {
				continue
			}

			if group.prefix != "" {
				path = "..." + path
			}

			slices.Sort(list)
			allowed := strings.Join(list, ", ")
			if key.permission != group.usual {
				allowed += " (`" + key.permission + "`)"
			}

			lines = append(lines, fmt.Sprintf("| `%s`%s | %s |\n", path, key.note, allowed))
			delete(methods, key)
		}

		slices.SortFunc(lines, func(a, b string) int {
			return strings.Compare(strings.ReplaceAll(a, "`", " "), strings.ReplaceAll(b, "`", " "))
		})
		out.WriteString("| Path | Methods |\n|---|---|\n" + strings.Join(lines, ""))
	}

	return out.String()
}

func TestHTTPReferenceIsUpToDate(t *testing.T) {
	const (
		file   = "../../docs/reference/http-api.md"
		marker = "<!-- The rest of this file is generated: go test ./edge/admin -run TestHTTPReferenceIsUpToDate -update -->\n"
	)
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	server, _ := admintest.NewServer(t)
	prose, _, _ := strings.Cut(string(data), marker)
	want := prose + marker + routeTables(server.Router().Routes())
	if *update {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(data) != want {
		t.Errorf("%s is out of date; run this test with -update", file)
	}
}
