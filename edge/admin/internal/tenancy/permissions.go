package tenancy

import (
	"maps"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// permissionRoutes registers the permissions on namespaces, topics and subscriptions. A change
// applies immediately, also to connected clients. POST replaces the actions of a role and drops
// unknown ones. GET on a topic includes the permissions on its namespace.
func (s *service) permissionRoutes(rt *rest.Router) {
	s.handleNamespace(rt, "GET", "/permissions", func(_ *http.Request, ns string) (any, error) {
		return orEmpty(s.Broker.Catalog().Policies(ns).Permissions), nil
	})
	s.handleNamespace(rt, "POST", "/permissions/{role}", s.grant)
	s.handleNamespace(rt, "DELETE", "/permissions/{role}", s.grant)
	s.handleNamespace(rt, "GET", "/permissions/subscription", func(_ *http.Request, ns string) (any, error) {
		return orEmpty(s.Broker.Catalog().Policies(ns).SubscriptionRoles), nil
	})
	s.handleNamespace(rt, "POST", "/permissions/subscription/{subscription}", s.grantSubscription)
	s.handleNamespace(rt, "DELETE", "/permissions/{subscription}/{role}", s.grantSubscription)
	rt.HandleTopic("GET", "/permissions", rest.TenantAdmin, s.topicPermissions)
	rt.HandleTopic("POST", "/permissions/{role}", rest.TenantAdmin, s.onTopic(s.grant))
	rt.HandleTopic("DELETE", "/permissions/{role}", rest.TenantAdmin, s.onTopic(s.grant))
}

// actions are the actions that Pulsar knows. All are stored, but only produce and consume have an
// effect.
var actions = []catalog.Action{catalog.Produce, catalog.Consume, "functions", "sources", "sinks", "packages"}

// orEmpty returns the map that m points to, or an empty one if m is nil.
func orEmpty[M ~map[string]V, V any](m *M) M {
	if m == nil {
		return M{}
	}

	return *m
}

// grant sets or, for DELETE, revokes the actions of a role on scope, which is a namespace or a
// topic.
func (s *service) grant(r *http.Request, scope string) (any, error) {
	var granted []catalog.Action
	if r.Method == http.MethodPost {
		present, err := rest.DecodeBody(r, &granted)
		if err != nil || !present {
			return nil, rest.Errorf(http.StatusBadRequest,
				`Body must be a list of actions, such as ["produce","consume"]`)
		}
	}

	granted = slices.DeleteFunc(rest.NonNil(granted), func(a catalog.Action) bool {
		return !slices.Contains(actions, a)
	})

	return nil, s.Broker.UpdatePolicies(r.Context(), scope, func(p *catalog.Policies) error {
		p.Permissions = withEntry(p.Permissions, r.PathValue("role"), granted, r.Method == http.MethodDelete)
		return nil
	})
}

// withEntry returns a copy of old in which name is set to value, or deleted if remove is true. It
// returns nil instead of an empty map.
func withEntry[M ~map[string]V, V any](old *M, name string, value V, remove bool) *M {
	next := M{}
	maps.Copy(next, orEmpty(old))
	next[name] = value
	if remove {
		delete(next, name)
	}

	if len(next) == 0 {
		return nil
	}

	return &next
}

// grantSubscription sets the roles that may use a subscription, or removes one of them. A
// subscription without roles is open to every role that may consume.
func (s *service) grantSubscription(r *http.Request, ns string) (any, error) {
	sub, err := rest.SubscriptionName(r)
	if err != nil {
		return nil, err
	}

	var roles []string
	if r.Method == http.MethodPost {
		present, err := rest.DecodeBody(r, &roles)
		if err != nil || !present {
			return nil, rest.Errorf(http.StatusBadRequest, "Body must be a list of roles")
		}
	}

	return nil, s.Broker.UpdatePolicies(r.Context(), ns, func(p *catalog.Policies) error {
		if r.Method == http.MethodDelete {
			roles = slices.DeleteFunc(slices.Clone(orEmpty(p.SubscriptionRoles)[sub]), func(role string) bool {
				return role == r.PathValue("role")
			})
		}

		p.SubscriptionRoles = withEntry(p.SubscriptionRoles, sub, roles, len(roles) == 0)

		return nil
	})
}

func (s *service) topicPermissions(_ *http.Request, name edge.TopicName) (any, error) {
	all := catalog.Permissions{}
	for _, scope := range []string{name.NamespaceName(), name.String()} {
		for role, granted := range orEmpty(s.Broker.Catalog().Policies(scope).Permissions) {
			for _, a := range granted {
				if !slices.Contains(all[role], a) {
					all[role] = append(all[role], a)
				}
			}
		}
	}

	return all, s.checkPolicyTarget(name)
}

func (s *service) authPolicies(ns string) authPolicies {
	c := s.Broker.Catalog()

	return authPolicies{
		orEmpty(c.Policies(ns).Permissions),
		c.TopicPermissions(ns),
		orEmpty(c.Policies(ns).SubscriptionRoles),
	}
}

// applyAuthPolicies copies the permissions with which a namespace is created to policies.
func applyAuthPolicies(auth *authPolicies, policies *catalog.Policies) error {
	if len(auth.Destination) > 0 {
		return rest.Errorf(http.StatusPreconditionFailed, "Topic permissions cannot be set when a namespace is created")
	}

	if len(auth.Namespace) > 0 {
		policies.Permissions = &auth.Namespace
	}

	if len(auth.Subscription) > 0 {
		policies.SubscriptionRoles = &auth.Subscription
	}

	return nil
}
