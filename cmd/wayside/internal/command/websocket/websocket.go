// Package websocket adds the WebSocket API to wayside status.
package websocket

import (
	"io"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/websocket"
	"wayside/edge/units"
)

// Component returns the command line's view of the WebSocket API.
func Component() command.Component { return command.Component{PrintStatus: printStatus} }

func printStatus(w io.Writer, sections console.Sections) error {
	s, err := console.Section[websocket.Status](sections, "websocket")
	if s != nil {
		tty.Line(tty.DetailsUnless(s.Producers+s.Consumers+s.Readers > 0, w), "ws",
			"%s, %s, %s, %d closed after an error",
			units.Count(s.Producers, "producer"), units.Count(s.Consumers, "consumer"),
			units.Count(s.Readers, "reader"), s.Dropped)
	}

	return err
}
