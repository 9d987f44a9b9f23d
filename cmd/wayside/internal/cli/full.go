//go:build !lean

package cli

import (
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/command/kafka"
	"wayside/cmd/wayside/internal/command/rules"
	"wayside/cmd/wayside/internal/command/websocket"
)

// optionalComponents returns the components that the lean build leaves out.
func optionalComponents() []command.Component {
	return []command.Component{websocket.Component(), kafka.Component(), rules.Component()}
}
