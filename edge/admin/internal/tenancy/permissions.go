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
func (s *policyService) permissionRoutes(rt *rest.Router) {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/permissions"
	rt.Handle("GET"+ns, rest.TenantAdmin, func(r *http.Request) (any, error) {
		scope, err := s.ExistingNamespace(r)
		return permissionsOf(s.Broker.Catalog().Policies(scope)), err
	})
	rt.Handle("POST"+ns+"/{role}", rest.TenantAdmin, s.grantNamespace)
	rt.Handle("DELETE"+ns+"/{role}", rest.TenantAdmin, s.grantNamespace)
	rt.Handle("GET"+ns+"/subscription", rest.TenantAdmin, func(r *http.Request) (any, error) {
		scope, err := s.ExistingNamespace(r)
		return subscriptionRoles(s.Broker.Catalog().Policies(scope)), err
	})
	rt.Handle("POST"+ns+"/subscription/{subscription}", rest.TenantAdmin, s.grantSubscription)
	rt.Handle("DELETE"+ns+"/{subscription}/{role}", rest.TenantAdmin, s.grantSubscription)
	rt.HandleTopic("GET", "/permissions", rest.TenantAdmin, s.topicPermissions)
	rt.HandleTopic("POST", "/permissions/{role}", rest.TenantAdmin, s.grantTopic)
	rt.HandleTopic("DELETE", "/permissions/{role}", rest.TenantAdmin, s.grantTopic)
}

// actions are the actions that Pulsar knows. All are stored, but only produce and consume have an
// effect.
var actions = []catalog.Action{catalog.Produce, catalog.Consume, "functions", "sources", "sinks", "packages"}

func permissionsOf(p *catalog.Policies) catalog.Permissions {
	if p.Permissions == nil {
		return catalog.Permissions{}
	}
	return *p.Permissions
}

func subscriptionRoles(p *catalog.Policies) map[string][]string {
	if p.SubscriptionRoles == nil {
		return map[string][]string{}
	}
	return *p.SubscriptionRoles
}

func (s *policyService) grantNamespace(r *http.Request) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	return nil, s.grant(r, ns)
}

func (s *policyService) grantTopic(r *http.Request, name edge.TopicName) (any, error) {
	if err := s.checkPolicyTarget(name); err != nil {
		return nil, err
	}
	return nil, s.grant(r, name.String())
}

// grant sets or, for DELETE, revokes the actions of a role on scope, which is a namespace or a
// topic.
func (s *policyService) grant(r *http.Request, scope string) error {
	var granted []catalog.Action
	if r.Method == http.MethodPost {
		present, err := rest.DecodeBody(r, &granted)
		if err != nil || !present {
			return rest.Errorf(http.StatusBadRequest, `Body must be a list of actions, such as ["produce","consume"]`)
		}
	}
	granted = slices.DeleteFunc(rest.NonNil(granted), func(a catalog.Action) bool { return !slices.Contains(actions, a) })
	return s.Broker.UpdatePolicies(r.Context(), scope, func(p *catalog.Policies) error {
		p.Permissions = withEntry(p.Permissions, r.PathValue("role"), granted, r.Method == http.MethodDelete)
		return nil
	})
}

// withEntry returns a copy of old in which name is set to value, or deleted if remove is true. It
// returns nil instead of an empty map.
func withEntry[M ~map[string]V, V any](old *M, name string, value V, remove bool) *M {
	next := M{}
	if old != nil {
		maps.Copy(next, *old)
	}
	if next[name] = value; remove {
		delete(next, name)
	}
	if len(next) == 0 {
		return nil
	}
	return &next
}

// grantSubscription sets the roles that may use a subscription, or removes one of them. A
// subscription without roles is open to every role that may consume.
func (s *policyService) grantSubscription(r *http.Request) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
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
			roles = slices.DeleteFunc(slices.Clone(subscriptionRoles(p)[sub]), func(role string) bool { return role == r.PathValue("role") })
		}
		p.SubscriptionRoles = withEntry(p.SubscriptionRoles, sub, roles, len(roles) == 0)
		return nil
	})
}

func (s *policyService) topicPermissions(_ *http.Request, name edge.TopicName) (any, error) {
	if err := s.checkPolicyTarget(name); err != nil {
		return nil, err
	}
	all := catalog.Permissions{}
	for _, scope := range []string{name.NamespaceName(), name.String()} {
		for role, granted := range permissionsOf(s.Broker.Catalog().Policies(scope)) {
			for _, a := range granted {
				if !slices.Contains(all[role], a) {
					all[role] = append(all[role][:len(all[role]):len(all[role])], a)
				}
			}
		}
	}
	return all, nil
}

func (s *policyService) authPolicies(ns string) authPolicies {
	c := s.Broker.Catalog()
	return authPolicies{permissionsOf(c.Policies(ns)), c.TopicPermissions(ns), subscriptionRoles(c.Policies(ns))}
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
