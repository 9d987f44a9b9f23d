// Package components lists the optional parts of the broker. To add one, add a line here. To remove one, delete
// its folder, the files that are named after it, and its line.
//
// The lean build (-tags lean) leaves out those of full.go.
package components

import (
	"wayside/edge/component"
	"wayside/edge/frontend/http"
	"wayside/edge/frontend/mqtt"
)

// New returns all components with their default configuration, in the order in which they start. MQTT is first,
// so that the wills of the previous run precede every new message.
func New() []component.Component {
	return append([]component.Component{mqtt.NewComponent(), http.NewComponent()}, optional()...)
}
