// Package http adds HTTP publishing to wayside status.
package http

import (
	"io"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/http"
	"wayside/edge/units"
)

// Component returns the command line's view of HTTP publishing.
func Component() command.Component { return command.Component{PrintStatus: printStatus} }

func printStatus(w io.Writer, sections console.Sections) error {
	s, err := console.Section[http.Status](sections, "http")
	if s != nil {
		tty.Line(tty.DetailsUnless(s.Messages+s.Failures > 0, w), "http", "%s, %s published, %s",
			units.Count(s.Connections, "connection"), units.Count(s.Messages, "message"),
			units.Count(s.Failures, "failed request"))
	}

	return err
}
