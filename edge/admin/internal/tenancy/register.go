package tenancy

import (
	"net/http"

	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
)

// service implements the endpoints of this package.
type service struct {
	*backend.Backend
	ignoreUnsupported bool
}

// Register adds the routes of this package to rt. For ignoreUnsupported, see
// admin.Options.IgnoreUnsupportedPolicies.
func Register(rt *rest.Router, b *backend.Backend, ignoreUnsupported bool) {
	s := &service{b, ignoreUnsupported}
	s.clusterRoutes(rt)
	s.brokerRoutes(rt)
	s.policyRoutes(rt)
	s.backlogQuotaRoutes(rt)
	s.permissionRoutes(rt)
	s.topicSchemaPolicyRoutes(rt)
	s.tenantRoutes(rt)
	s.namespaceRoutes(rt)
	s.namespacePropertyRoutes(rt)
	(&schemaService{b}).schemaRoutes(rt)
}

// namespacePath follows the method in the pattern of a route.
const namespacePath = " /admin/v2/namespaces/{tenant}/{namespace}"

// scopeHandler serves a route of one namespace or topic. scope is its name, under which the catalog keeps its policies.
type scopeHandler func(r *http.Request, scope string) (any, error)

// withScope returns a handler that calls h with the result of find.
func withScope(find func(*http.Request) (string, error), h scopeHandler) rest.Handler {
	return func(r *http.Request) (any, error) {
		scope, err := find(r)
		if err != nil {
			return nil, err
		}

		return h(r, scope)
	}
}

// handleNamespace registers a route below an existing namespace, for the administrators of its tenant.
func (s *service) handleNamespace(rt *rest.Router, method, suffix string, h scopeHandler) {
	rt.Handle(method+namespacePath+suffix, rest.TenantAdmin, withScope(s.ExistingNamespace, h))
}

// constant returns a handler that always answers with value.
func constant(value any) rest.Handler {
	return func(*http.Request) (any, error) { return value, nil }
}
