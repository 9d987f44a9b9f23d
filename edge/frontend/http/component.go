package http

import (
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/edge/component"
)

// Component attaches a [Service] to the daemon. Its methods implement [component.Component]. It has no keys,
// because the HTTP listeners belong to the admin server.
type Component struct {
	component.Base
	service *Service // nil without an HTTP listener
}

// NewComponent returns the component.
func NewComponent() *Component { return new(Component) }

func (c *Component) Name() string { return "http" }

func (c *Component) Start(env *component.Env) error {
	env.Mount(func(h rest.Host) rest.Service {
		c.service = New(h)
		return c.service
	})
	return nil
}

// Status returns nil without listen.http and before the first request.
func (c *Component) Status() any {
	if status := c.service.Status(); status != (console.HTTPStatus{}) || c.service.opts.Dedicated {
		return status
	}
	return nil
}

func (c *Component) Metrics() any {
	if c.service == nil {
		return (*console.HTTPStatus)(nil)
	}
	return c.service.Status()
}
