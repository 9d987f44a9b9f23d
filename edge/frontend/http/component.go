package http

import (
	"wayside/edge/admin/rest"
	"wayside/edge/component"
)

// Component attaches a [Service] to the daemon. Its methods implement [component.Component]. It has no keys,
// because the HTTP listeners belong to the admin server.
type Component struct {
	component.Base
	service *Service // nil without an HTTP listener
}

// Status describes the endpoints that carry messages over HTTP.
type Status struct {
	Connections int   `json:"connections" metric:"wayside_http_connections" help:"Connections that publish over HTTP or use the WebSocket API."`
	Messages    int64 `json:"messages" metric:"wayside_http_messages_total" help:"Messages stored through /publish and the REST producer."`
	Failures    int64 `json:"failures" metric:"wayside_http_publish_failures_total" help:"Admitted publish requests that failed in whole or in part."`
}

// NewComponent returns the component.
func NewComponent() *Component { return new(Component) }

func (c *Component) Name() string { return "http" }

func (c *Component) Start(env *component.Env) error {
	env.Mount(func(h rest.Host) rest.Service {
		c.service = New(h)
		if env.Layout != nil {
			c.service.layout = *env.Layout
		}

		return c.service
	})

	return nil
}

// Status returns nil without listen.http and before the first request.
func (c *Component) Status() any {
	if status := c.service.Status(); status != (Status{}) || c.service.opts.Dedicated {
		return status
	}

	return nil
}

func (c *Component) Metrics() any {
	if c.service == nil {
		return (*Status)(nil)
	}

	return c.service.Status()
}
