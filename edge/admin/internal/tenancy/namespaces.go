package tenancy

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// namespaceRoutes registers the life cycle of namespaces and the operations on all of their topics.
// Forced deletion is disabled, as it is by default in Pulsar.
func (s *service) namespaceRoutes(rt *rest.Router) {
	rt.Handle("GET /admin/v2/namespaces/{tenant}", rest.TenantAdmin, s.listNamespaces)
	rt.Handle("GET"+namespacePath+"/topics", rest.ListTopics, withScope(s.ExistingNamespace, s.namespaceTopics))
	s.handleNamespace(rt, "GET", "/bundles", func(_ *http.Request, ns string) (any, error) {
		return s.NamespaceBundles(ns)
	})

	// Each of these has its own answer for a namespace that does not exist.
	handle := func(method, suffix string, p rest.Permission, h scopeHandler) {
		rt.Handle(method+namespacePath+suffix, p, withScope(rest.NamespaceName, h))
	}
	handle("GET", "", rest.TenantAdmin, s.getNamespace)
	handle("PUT", "", rest.TenantAdmin, s.putNamespace)
	handle("DELETE", "", rest.TenantAdmin, s.deleteNamespace)
	handle("PUT", "/unload", rest.Superuser, s.unloadNamespace)
	handle("PUT", "/{bundle}/unload", rest.Superuser, s.unloadNamespace)
	handle("POST", "/clearBacklog", rest.TenantAdmin, s.clearNamespaceBacklog)
	handle("POST", "/clearBacklog/{subscription}", rest.TenantAdmin, s.clearNamespaceBacklog)
	handle("POST", "/unsubscribe/{subscription}", rest.TenantAdmin, s.unsubscribeNamespace)
}

func (s *service) listNamespaces(r *http.Request) (any, error) {
	tenant := r.PathValue("tenant")
	if _, ok := s.Broker.Catalog().Tenant(tenant); !ok {
		return nil, rest.Errorf(http.StatusNotFound, "Tenant not found")
	}

	return rest.NonNil(s.Broker.Catalog().Namespaces(tenant)), nil
}

func (s *service) getNamespace(_ *http.Request, ns string) (any, error) {
	if !s.Broker.Catalog().HasNamespace(ns) {
		return nil, rest.Errorf(http.StatusNotFound, "Namespace does not exist")
	}

	return s.policiesObject(ns)
}

func (s *service) putNamespace(r *http.Request, ns string) (any, error) {
	raw, policies, err := s.decodeNamespace(r)
	if err != nil {
		return nil, err
	}

	return nil, s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		if err := s.Broker.Catalog().CreateNamespace(ctx, ns, raw); err != nil {
			return rest.Reword(err, edge.ErrExists, "Namespace already exists")
		}

		return s.updatePolicies(r.WithContext(ctx), ns, func(p *catalog.Policies) error { *p = *policies; return nil })
	})
}

func (s *service) deleteNamespace(r *http.Request, ns string) (any, error) {
	if s.Broker.Catalog().HasNamespace(ns) && rest.BoolParam(r, "force") {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Broker doesn't allow forced deletion of namespaces")
	}

	err := s.Broker.DeleteNamespace(r.Context(), ns)
	err = rest.Reword(err, edge.ErrNamespaceNotFound, "Namespace %s does not exist.", ns)

	return nil, rest.Reword(err, edge.ErrNotEmpty, "Cannot delete non empty namespace")
}

// namespaceTopics lists topics by mode: PERSISTENT (the default), NON_PERSISTENT or ALL. It lists
// each partition separately.
func (s *service) namespaceTopics(r *http.Request, ns string) (any, error) {
	switch mode := r.URL.Query().Get("mode"); mode {
	case "", "PERSISTENT":
		return backend.VisibleNames(s.Broker.Names(ns), edge.Persistent), nil
	case "NON_PERSISTENT":
		return backend.VisibleNames(s.Broker.Names(ns), edge.NonPersistent), nil
	case "ALL":
		return backend.VisibleNames(s.Broker.Names(ns), ""), nil
	default:
		return nil, rest.Errorf(http.StatusNotFound, "Unknown mode %q", mode)
	}
}

func (s *service) unloadNamespace(r *http.Request, ns string) (any, error) {
	if !s.Broker.Catalog().HasNamespace(ns) {
		return nil, edge.ErrNamespaceNotFound
	}

	for _, name := range s.Broker.Names(ns) {
		if err := s.Broker.Unload(r.Context(), name); err != nil && !errors.Is(err, edge.ErrTopicNotFound) {
			return nil, err
		}
	}

	return nil, nil
}

// clearNamespaceBacklog clears the backlog of one subscription, or of all except the uplink's, on
// every topic. As in Pulsar 4.0.7, a missing namespace or subscription is not an error.
func (s *service) clearNamespaceBacklog(r *http.Request, ns string) (any, error) {
	only := r.PathValue("subscription")
	for _, name := range s.Broker.Names(ns) {
		err := s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
			return backend.ClearBacklog(r.Context(), t, only)
		})
		if err != nil && !backend.IsGone(err) {
			return nil, err
		}
	}

	return nil, nil
}

// unsubscribeNamespace deletes a subscription from every topic that has it. It stops at the first
// topic where the subscription has consumers.
func (s *service) unsubscribeNamespace(r *http.Request, ns string) (any, error) {
	sub := r.PathValue("subscription")
	for _, name := range s.Broker.Names(ns) {
		err := s.WithTopic(r.Context(), name, func(t *topic.Topic) error {
			if !slices.Contains(t.Subscriptions().Names(), sub) {
				return nil
			}

			return t.Subscriptions().Delete(r.Context(), sub, false)
		})
		if err != nil && !backend.IsGone(err) {
			return nil, rest.SubscriptionError(err, name, sub)
		}
	}

	return nil, nil
}
