package tenancy

import (
	"context"
	"net/http"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// tenantRoutes registers the life cycle of tenants: PUT creates and POST updates. Forced deletion
// is disabled, as it is by default in Pulsar.
func (s *service) tenantRoutes(rt *rest.Router) {
	rt.Handle("GET /admin/v2/tenants", rest.Superuser, func(*http.Request) (any, error) {
		return s.Broker.Catalog().Tenants(), nil
	})
	rt.Handle("GET /admin/v2/tenants/{tenant}", rest.TenantAdmin, s.getTenant)
	rt.Handle("PUT /admin/v2/tenants/{tenant}", rest.Superuser, s.putTenant)
	rt.Handle("POST /admin/v2/tenants/{tenant}", rest.Superuser, s.postTenant)
	rt.Handle("DELETE /admin/v2/tenants/{tenant}", rest.Superuser, s.deleteTenant)
}

// tenantData is Pulsar's TenantInfo.
type tenantData struct {
	AdminRoles      []string `json:"adminRoles"`
	AllowedClusters []string `json:"allowedClusters"`
}

func (s *service) getTenant(r *http.Request) (any, error) {
	t, ok := s.Broker.Catalog().Tenant(r.PathValue("tenant"))
	if !ok {
		return nil, edge.ErrTenantNotFound
	}

	if len(t.AllowedClusters) == 0 { // the broker created the tenant itself
		t.AllowedClusters = []string{s.Cluster}
	}

	return tenantData{rest.NonNil(t.AdminRoles), t.AllowedClusters}, nil
}

func (s *service) putTenant(r *http.Request) (any, error) {
	name := r.PathValue("tenant")
	if !edge.ValidPart(name) {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Tenant name is not valid")
	}

	t, err := s.decodeTenant(r)
	if err != nil {
		return nil, err
	}

	if _, ok := s.Broker.Catalog().Tenant(name); ok {
		return nil, rest.Errorf(http.StatusConflict, "Tenant already exist")
	}

	return nil, s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.Broker.Catalog().PutTenant(ctx, name, t)
	})
}

func (s *service) postTenant(r *http.Request) (any, error) {
	t, err := s.decodeTenant(r)
	if err != nil {
		return nil, err
	}

	name := r.PathValue("tenant")
	if _, ok := s.Broker.Catalog().Tenant(name); !ok {
		return nil, rest.Errorf(http.StatusNotFound, "Tenant %s not found", name)
	}

	return nil, s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.Broker.UpdateTenant(ctx, name, t)
	})
}

// decodeTenant reads the request body, which must allow this cluster and no other.
func (s *service) decodeTenant(r *http.Request) (catalog.Tenant, error) {
	var t tenantData
	present, err := rest.DecodeBody(r, &t)
	problem := ""
	switch {
	case err != nil:
		return catalog.Tenant{}, err
	case !present:
		problem = "TenantInfo is null"
	case t.AllowedClusters == nil:
		problem = "Clusters cannot be null"
	case len(t.AllowedClusters) == 0 || strings.TrimSpace(strings.Join(t.AllowedClusters, "")) == "":
		problem = "Clusters cannot be empty or blank"
	case len(s.otherClusters(t.AllowedClusters)) > 0:
		problem = "Clusters do not exist"
	}

	if problem != "" {
		return catalog.Tenant{}, rest.Errorf(http.StatusPreconditionFailed, "%s", problem)
	}

	return catalog.Tenant{AdminRoles: rest.NonNil(t.AdminRoles), AllowedClusters: t.AllowedClusters}, nil
}

func (s *service) deleteTenant(r *http.Request) (any, error) {
	name := r.PathValue("tenant")
	if _, ok := s.Broker.Catalog().Tenant(name); ok && rest.BoolParam(r, "force") {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Broker doesn't allow forced deletion of tenants")
	}

	err := s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		return s.Broker.Catalog().DeleteTenant(ctx, name)
	})
	err = rest.Reword(err, edge.ErrTenantNotFound, "Tenant doesn't exist")

	return nil, rest.Reword(err, edge.ErrNotEmpty, "The tenant still has active namespaces")
}
