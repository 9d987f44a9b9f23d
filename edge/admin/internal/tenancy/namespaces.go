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
func (s *namespaceService) namespaceRoutes(rt *rest.Router) {
	rt.Handle("GET /admin/v2/namespaces/{tenant}", rest.TenantAdmin, s.listNamespaces)
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}"
	rt.Handle("GET"+ns, rest.TenantAdmin, s.getNamespace)
	rt.Handle("PUT"+ns, rest.TenantAdmin, s.putNamespace)
	rt.Handle("DELETE"+ns, rest.TenantAdmin, s.deleteNamespace)
	rt.Handle("GET"+ns+"/topics", rest.ListTopics, s.namespaceTopics)
	rt.Handle("GET"+ns+"/bundles", rest.TenantAdmin, s.namespaceBundles)
	rt.Handle("PUT"+ns+"/unload", rest.Superuser, s.unloadNamespace)
	rt.Handle("PUT"+ns+"/{bundle}/unload", rest.Superuser, s.unloadNamespace)
	rt.Handle("POST"+ns+"/clearBacklog", rest.TenantAdmin, s.clearNamespaceBacklog)
	rt.Handle("POST"+ns+"/clearBacklog/{subscription}", rest.TenantAdmin, s.clearNamespaceBacklog)
	rt.Handle("POST"+ns+"/unsubscribe/{subscription}", rest.TenantAdmin, s.unsubscribeNamespace)
}

func (s *namespaceService) listNamespaces(r *http.Request) (any, error) {
	tenant := r.PathValue("tenant")
	if _, ok := s.Broker.Catalog().Tenant(tenant); !ok {
		return nil, rest.Errorf(http.StatusNotFound, "Tenant not found")
	}
	return rest.NonNil(s.Broker.Catalog().Namespaces(tenant)), nil
}

func (s *namespaceService) getNamespace(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
	raw, ok := s.Broker.Catalog().NamespaceData(ns)
	if !ok {
		return nil, rest.Errorf(http.StatusNotFound, "Namespace does not exist")
	}
	p, err := s.policies.policiesObject(raw, s.Broker.Catalog().Policies(ns))
	if err != nil {
		return nil, err
	}
	p.Auth = s.policies.authPolicies(ns)
	p.Bundles, err = s.NamespaceBundles(ns)
	return p, err
}

func (s *namespaceService) namespaceBundles(r *http.Request) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	return s.NamespaceBundles(ns)
}

func (s *namespaceService) putNamespace(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
	raw, policies, err := s.policies.decodeNamespace(r)
	if err != nil {
		return nil, err
	}
	return nil, s.Broker.RunDetached(r.Context(), func(ctx context.Context) error {
		if err := s.Broker.Catalog().CreateNamespace(ctx, ns, raw); err != nil {
			return rest.Reword(err, edge.ErrExists, "Namespace already exists")
		}
		return s.policies.updatePolicies(r.WithContext(ctx), ns, func(p *catalog.Policies) error { *p = *policies; return nil })
	})
}

func (s *namespaceService) deleteNamespace(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
	if s.Broker.Catalog().HasNamespace(ns) && rest.BoolParam(r, "force") {
		return nil, rest.Errorf(http.StatusMethodNotAllowed, "Broker doesn't allow forced deletion of namespaces")
	}
	err = s.Broker.DeleteNamespace(r.Context(), ns, false)
	err = rest.Reword(err, edge.ErrNamespaceNotFound, "Namespace %s does not exist.", ns)
	return nil, rest.Reword(err, edge.ErrNotEmpty, "Cannot delete non empty namespace")
}

// namespaceTopics lists topics by mode: PERSISTENT (the default), NON_PERSISTENT or ALL. It lists
// each partition separately.
func (s *namespaceService) namespaceTopics(r *http.Request) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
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

func (s *namespaceService) unloadNamespace(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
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
func (s *namespaceService) clearNamespaceBacklog(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
	only := r.PathValue("subscription")
	for _, name := range s.Broker.Names(ns) {
		err := s.WithTopic(r.Context(), name, func(t *topic.Topic) error { return backend.ClearBacklog(r.Context(), t, only) })
		if err != nil && !backend.IsGone(err) {
			return nil, err
		}
	}
	return nil, nil
}

// unsubscribeNamespace deletes a subscription from every topic that has it. It stops at the first
// topic where the subscription has consumers.
func (s *namespaceService) unsubscribeNamespace(r *http.Request) (any, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return nil, err
	}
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
