package websocket

import (
	"wayside/edge/admin/rest"
	"wayside/edge/component"
)

// Component attaches a [Server] to the daemon. Its methods implement [component.Component]. It has no keys,
// because the HTTP listeners belong to the admin server.
type Component struct {
	component.Base
	server *Server // nil without an HTTP listener
}

// Status describes Pulsar's WebSocket API.
type Status struct {
	Producers    int   `json:"producers" metric:"wayside_websocket_connections" by:"type" as:"producer" help:"Connections to the WebSocket API."`
	Consumers    int   `json:"consumers" metric:"wayside_websocket_connections" by:"type" as:"consumer"`
	Readers      int   `json:"readers" metric:"wayside_websocket_connections" by:"type" as:"reader"`
	Dropped      int64 `json:"dropped" metric:"wayside_websocket_dropped_connections_total" help:"Connections that the broker closed because of an error."`
	DeadLettered int64 `json:"deadLettered" metric:"wayside_websocket_dead_lettered_total" help:"Messages moved by the dead letter policies of consumers."`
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
	if status := c.server.Stats(); status != (Status{}) {
		return status
	}

	return nil
}

func (c *Component) Metrics() any {
	if c.server == nil {
		return (*Status)(nil)
	}

	return c.server.Stats()
}
