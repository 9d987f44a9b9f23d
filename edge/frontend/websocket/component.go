package websocket

import (
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/edge/component"
)

// Component attaches a [Server] to the daemon. Its methods implement [component.Component]. It has no keys,
// because the HTTP listeners belong to the admin server.
type Component struct {
	component.Base
	server *Server // nil without an HTTP listener
}

// NewComponent returns the component.
func NewComponent() *Component { return new(Component) }

func (c *Component) Name() string { return "websocket" }

func (c *Component) Start(env *component.Env) error {
	env.Mount(func(h rest.Host) rest.Service {
		c.server = New(h)
		return c.server
	})
	return nil
}

// Status returns nil while all its numbers are 0.
func (c *Component) Status() any {
	if status := c.server.Stats(); status != (console.WebSocketStatus{}) {
		return status
	}
	return nil
}

func (c *Component) Metrics() any {
	if c.server == nil {
		return (*console.WebSocketStatus)(nil)
	}
	return c.server.Stats()
}
