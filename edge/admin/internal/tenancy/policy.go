package tenancy

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"strconv"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// policy describes the endpoints of one policy of namespaces, topics or both.
type policy struct {
	namespace, topic string // the path suffixes; "" if the policy does not exist at that level
	field            string // the field in the namespace's policies object
	byCluster        bool   // that field maps cluster names to values
	topicMethod      string // the HTTP method that sets it on a topic
	namespaceMethod  string // the HTTP method that sets it on a namespace
	unsetStatus      int    // the status of a bodiless GET response for an unset topic policy: 200 or 204
	get              func(*catalog.Policies) any
	set              func(*catalog.Policies, []byte) error
	unset            func(*catalog.Policies)
	defaultValue     any  // the value that applies if the policy is unset; nil if there is none
	unsetValue       any  // the GET response if the policy is unset; nil for no body
	emptyUnsets      bool // setting the policy without a body unsets it
	plainText        bool // the body is plain text, not JSON
	noDelete         bool // the namespace policy has no DELETE endpoint
}

// newPolicy returns the policy that is stored in one field of catalog.Policies. check validates a
// new value and may normalize it.
func newPolicy[T any](namespace, topic, jsonField string, field func(*catalog.Policies) **T, check func(*T) error, defaultValue any) policy {
	return policy{
		namespace: namespace, topic: topic, field: jsonField, topicMethod: http.MethodPost, namespaceMethod: http.MethodPost, unsetStatus: http.StatusOK, defaultValue: defaultValue,
		get: func(p *catalog.Policies) any {
			if v := *field(p); v != nil {
				return v
			}
			return nil
		},
		set: func(p *catalog.Policies, data []byte) error {
			value := new(T)
			if err := rest.UnmarshalKnown(data, value); err != nil {
				return rest.InvalidBody(err)
			}
			if err := check(value); err != nil {
				return err
			}
			*field(p) = value
			return nil
		},
		unset: func(p *catalog.Policies) { *field(p) = nil },
	}
}

func (pol policy) withUnsetStatus(status int) policy {
	pol.unsetStatus = status
	return pol
}

func (pol policy) withDefault(value any) policy {
	pol.defaultValue = value
	return pol
}

func (pol policy) withUnsetValue(value any) policy {
	pol.unsetValue = value
	return pol
}

func (pol policy) unsetOnEmptyBody() policy {
	pol.emptyUnsets = true
	return pol
}

func (pol policy) withoutDelete() policy {
	pol.noDelete = true
	return pol
}

func (pol policy) withNamespacePut() policy {
	pol.namespaceMethod = http.MethodPut
	return pol
}

func (pol policy) keyedByCluster() policy {
	pol.byCluster = true
	return pol
}

func acceptAny[T any](*T) error { return nil }

// limitPolicy returns a policy that is a maximum count, where 0 means no limit.
func limitPolicy(namespace, topic, jsonField string, field func(*catalog.Policies) **int64) policy {
	return newPolicy(namespace, topic, jsonField, field, func(n *int64) error {
		if *n < 0 {
			return rest.Errorf(http.StatusPreconditionFailed, "%s must be 0 or more", cmp.Or(topic, namespace))
		}
		return nil
	}, 0)
}

// policyRoutes registers the endpoints of every row of the policy table.
func (s *policyService) policyRoutes(rt *rest.Router) {
	rt.HandlePersistentTopic("DELETE", "/policies", rest.TenantAdmin, s.deleteTopicPolicies)
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	for _, pol := range s.policyTable() {
		if pol.namespace != "" {
			rt.Handle("GET"+ns+pol.namespace, rest.TenantAdmin, func(r *http.Request) (any, error) { return s.getNamespacePolicy(r, pol) })
			rt.Handle(pol.namespaceMethod+ns+pol.namespace, rest.TenantAdmin, func(r *http.Request) (any, error) { return s.setNamespacePolicy(r, pol) })
			if !pol.noDelete {
				rt.Handle("DELETE"+ns+pol.namespace, rest.TenantAdmin, func(r *http.Request) (any, error) { return s.deleteNamespacePolicy(r, pol) })
			}
		}
		if pol.namespace == "offloadPolicies" { // Pulsar uses a separate path to delete this policy
			rt.Handle("DELETE"+ns+"removeOffloadPolicies", rest.TenantAdmin, func(r *http.Request) (any, error) { return s.deleteNamespacePolicy(r, pol) })
		}
		if pol.topic != "" {
			s.topicPolicyRoutes(rt, pol)
		}
	}
}

// deleteTopicPolicies unsets all policies of a topic except its permissions.
func (s *policyService) deleteTopicPolicies(r *http.Request, name edge.TopicName) (any, error) {
	return nil, s.updateTopicPolicies(r, name, func(p *catalog.Policies) error {
		*p = catalog.Policies{Permissions: p.Permissions, SubscriptionRoles: p.SubscriptionRoles}
		return nil
	})
}

// decodePolicyBody returns the JSON value that a request sets, or nil if it unsets the policy.
// Numbers and booleans may be quoted.
func decodePolicyBody(r *http.Request, pol policy) ([]byte, error) {
	if pol.plainText {
		data, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, rest.Errorf(http.StatusBadRequest, "Body could not be read")
		}
		return rest.Marshal(string(data))
	}
	data, err := rest.DecodeValue(r)
	if pol.emptyUnsets && errors.Is(err, rest.ErrEmptyBody) {
		return nil, nil
	}
	return data, err
}

func (s *policyService) getNamespacePolicy(r *http.Request, pol policy) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	if v := pol.get(s.Broker.Catalog().Policies(ns)); v != nil {
		return v, nil
	}
	switch {
	case pol.unsetValue != nil:
		return pol.unsetValue, nil
	case pol.topic == "" && pol.defaultValue != nil:
		return pol.defaultValue, nil
	}
	return rest.Empty{}, nil
}

func (s *policyService) setNamespacePolicy(r *http.Request, pol policy) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	data, err := decodePolicyBody(r, pol)
	if err != nil {
		return nil, err
	}
	return nil, s.updatePolicies(r, ns, func(p *catalog.Policies) error { return pol.apply(p, data) })
}

// apply sets the policy to data, or unsets it if data is nil or an empty list.
func (pol policy) apply(p *catalog.Policies, data []byte) error {
	if data == nil || string(bytes.Join(bytes.Fields(data), nil)) == "[]" {
		pol.unset(p)
		return nil
	}
	return pol.set(p, data)
}

func (s *policyService) deleteNamespacePolicy(r *http.Request, pol policy) (any, error) {
	ns, err := s.ExistingNamespace(r)
	if err != nil {
		return nil, err
	}
	return nil, s.updatePolicies(r, ns, func(p *catalog.Policies) error { pol.unset(p); return nil })
}

// updatePolicies applies change to the policies of scope, which is a namespace or a topic. It
// rejects a result whose retention size does not exceed its backlog quota.
func (s *policyService) updatePolicies(r *http.Request, scope string, change func(*catalog.Policies) error) error {
	return s.Broker.UpdatePolicies(r.Context(), scope, func(p *catalog.Policies) error {
		before := *p
		if err := change(p); err != nil {
			return err
		}
		if p.Retention == nil || p.BacklogSize == nil || p.Retention.MiB < 0 || p.BacklogSize.Size <= 0 || p.Retention.MiB<<20 > p.BacklogSize.Size {
			return nil
		}
		if before.Retention == p.Retention {
			return rest.Errorf(http.StatusPreconditionFailed, "Backlog Quota exceeds configured retention quota for namespace. Please increase retention quota and retry")
		}
		return rest.Errorf(http.StatusPreconditionFailed, "Retention Quota must exceed configured backlog quota for namespace.")
	})
}

func (s *policyService) topicPolicyRoutes(rt *rest.Router, pol policy) {
	rt.HandleTopic("GET", "/"+pol.topic, rest.TenantAdmin, func(r *http.Request, name edge.TopicName) (any, error) { return s.getTopicPolicy(r, name, pol) })
	rt.HandleTopic(pol.topicMethod, "/"+pol.topic, rest.TenantAdmin, func(r *http.Request, name edge.TopicName) (any, error) {
		data, err := decodeTopicPolicy(r, pol)
		if err != nil {
			return nil, err
		}
		return nil, s.updateTopicPolicies(r, name, func(p *catalog.Policies) error { return pol.apply(p, data) })
	})
	rt.HandleTopic("DELETE", "/"+pol.topic, rest.TenantAdmin, func(r *http.Request, name edge.TopicName) (any, error) {
		return nil, s.updateTopicPolicies(r, name, func(p *catalog.Policies) error { pol.unset(p); return nil })
	})
}

// decodeTopicPolicy is like decodePolicyBody, but prefers a query parameter with the name of the
// policy. Pulsar's clients send messageTTL that way.
func decodeTopicPolicy(r *http.Request, pol policy) ([]byte, error) {
	if text := r.URL.Query().Get(pol.topic); text != "" {
		if _, err := strconv.ParseInt(text, 10, 64); err != nil {
			return nil, rest.Errorf(http.StatusNotFound, "%q is not a number", text)
		}
		return []byte(text), nil
	}
	return decodePolicyBody(r, pol)
}

// checkPolicyTarget returns an error if name does not exist or is a partition. Partitions use the
// policies of their partitioned topic.
func (s *policyService) checkPolicyTarget(name edge.TopicName) error {
	_, partitioned := s.Broker.Catalog().Partitions(name)
	base, index := name.Partition()
	if index >= 0 {
		if _, ok := s.Broker.Catalog().Partitions(base); ok {
			return rest.Errorf(http.StatusPreconditionFailed, "Not allowed to set/get topic policy for a partition")
		}
	}
	if !partitioned && !s.Broker.Exists(name) {
		return edge.ErrTopicNotFound
	}
	return nil
}

func (s *policyService) getTopicPolicy(r *http.Request, name edge.TopicName, pol policy) (any, error) {
	if err := s.checkPolicyTarget(name); err != nil {
		return nil, err
	}
	policies := s.Broker.Catalog().Policies(name.String())
	if rest.BoolParam(r, "applied") {
		policies = s.Broker.Catalog().Effective(name)
	}
	v := pol.get(policies)
	switch {
	case v != nil:
		return v, nil
	case rest.BoolParam(r, "applied") && pol.defaultValue != nil:
		return pol.defaultValue, nil
	case pol.unsetValue != nil:
		return pol.unsetValue, nil
	case pol.unsetStatus == http.StatusNoContent:
		return nil, nil
	}
	return rest.Empty{}, nil
}

func (s *policyService) updateTopicPolicies(r *http.Request, name edge.TopicName, change func(*catalog.Policies) error) error {
	if err := s.checkPolicyTarget(name); err != nil {
		return err
	}
	return s.updatePolicies(r, name.String(), change)
}
