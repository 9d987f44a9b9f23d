package tenancy

import (
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
)

// service is what all groups of endpoints share.
type service struct {
	*backend.Backend
	ignoreUnsupported bool
}

// Each of these implements one group of endpoints.
type (
	clusterService   struct{ service }
	policyService    struct{ service }
	schemaService    struct{ service }
	namespaceService struct {
		service
		policies *policyService
	}
)

// Register adds the routes of this package to rt. For ignoreUnsupported, see
// admin.Options.IgnoreUnsupportedPolicies.
func Register(rt *rest.Router, b *backend.Backend, ignoreUnsupported bool) {
	shared := service{b, ignoreUnsupported}

	clusters := &clusterService{shared}
	clusters.clusterRoutes(rt)
	clusters.brokerRoutes(rt)

	policies := &policyService{shared}
	policies.policyRoutes(rt)
	policies.backlogQuotaRoutes(rt)
	policies.permissionRoutes(rt)
	policies.schemaPolicyRoutes(rt)

	namespaces := &namespaceService{shared, policies}
	namespaces.tenantRoutes(rt)
	namespaces.namespaceRoutes(rt)
	namespaces.namespacePropertyRoutes(rt)

	(&schemaService{shared}).schemaRoutes(rt)
}
