package tenancy

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"reflect"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// policy describes the endpoints of one policy of namespaces, topics or both.
type policy struct {
	namespace, topic string // the path suffixes; "" if the policy does not exist at that level
	// field is the policy's JSON name, both in catalog.Policies and in a namespace's policies object.
	field     string
	byCluster bool // the policies object maps cluster names to values

	// check validates a new value, which is a pointer, and may normalize it. It may return errUnset. It may be nil.
	check func(value any) error
	// accept is set for a policy that the core does not interpret. It returns the JSON to store, or nil.
	accept func(data []byte) ([]byte, error)

	defaultValue any  // the value that applies if the policy is unset; nil if there is none
	unsetValue   any  // the GET response if the policy is unset; nil for no body
	noContent    bool // a GET response without a body has status 204, at the lowest level that has the policy
	put          bool // PUT instead of POST sets it on a namespace
	emptyUnsets  bool // setting the policy without a body unsets it
	plainText    bool // the body is plain text, not JSON
	noDelete     bool // the namespace policy has no DELETE endpoint
}

// errUnset is returned by a check for a value that unsets the policy.
var errUnset = errors.New("the value unsets the policy")

// typed converts a function to a policy.check.
func typed[T any](check func(*T) error) func(any) error {
	return func(value any) error { return check(value.(*T)) }
}

// fieldOf returns the field of p that holds the policy. It is a pointer, which is nil if the policy is unset.
func (pol *policy) fieldOf(p *catalog.Policies) reflect.Value {
	for field, value := range reflect.ValueOf(p).Elem().Fields() {
		if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name == pol.field {
			return value
		}
	}

	panic("tenancy: catalog.Policies has no field " + pol.field)
}

// get returns the value of the policy in p, or nil if it is unset.
func (pol *policy) get(p *catalog.Policies) any {
	if pol.accept != nil {
		return passthroughValue(p, cmp.Or(pol.namespace, pol.topic))
	}

	if field := pol.fieldOf(p); !field.IsNil() {
		return field.Interface()
	}

	return nil
}

// set sets the policy in p to the JSON value data, or unsets it if data is nil, or if the policy is a list
// and data is an empty one.
func (pol *policy) set(p *catalog.Policies, data []byte) (err error) {
	mayBeList := pol.accept != nil || pol.fieldOf(p).Type().Elem().Kind() == reflect.Slice
	if mayBeList && string(bytes.Join(bytes.Fields(data), nil)) == "[]" {
		data = nil
	}

	if pol.accept != nil {
		if data != nil {
			data, err = pol.accept(data)
		}

		setPassthroughValue(p, cmp.Or(pol.namespace, pol.topic), data)

		return err
	}

	field := pol.fieldOf(p)
	field.SetZero()
	if data == nil {
		return nil
	}

	value := reflect.New(field.Type().Elem())
	if err := rest.UnmarshalKnown(data, value.Interface()); err != nil {
		return rest.InvalidBody(err)
	}

	if pol.check != nil {
		err = pol.check(value.Interface())
	}

	if errors.Is(err, errUnset) {
		return nil
	}

	field.Set(value)

	return err
}

// decode returns the JSON value that a request sets, or nil if it unsets the policy. Numbers and booleans may be
// quoted.
func (pol *policy) decode(r *http.Request) ([]byte, error) {
	switch text := r.URL.Query().Get(pol.topic); {
	case r.Method == http.MethodDelete:
		return nil, nil
	case text != "" && r.PathValue("topic") != "": // Pulsar's clients send the messageTTL of a topic that way.
		if _, err := strconv.ParseInt(text, 10, 64); err != nil {
			return nil, rest.Errorf(http.StatusNotFound, "%q is not a number", text)
		}

		return []byte(text), nil
	case pol.plainText:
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

// response returns the answer to a GET. If the policy is unset in p and applied is true, that is its default.
func (pol *policy) response(p *catalog.Policies, applied, noContent bool) any {
	switch v := pol.get(p); {
	case v != nil:
		return v
	case applied && pol.defaultValue != nil:
		return pol.defaultValue
	case pol.unsetValue != nil:
		return pol.unsetValue
	case noContent:
		return nil
	}

	return rest.Empty{}
}

// policyRoutes registers the endpoints of every row of the policy table.
func (s *service) policyRoutes(rt *rest.Router) {
	rt.HandlePersistentTopic("DELETE", "/policies", rest.TenantAdmin, s.onTopic(s.deleteTopicPolicies))

	for _, pol := range s.policyTable() {
		change := func(r *http.Request, scope string) (any, error) {
			data, err := pol.decode(r)
			if err != nil {
				return nil, err
			}

			return nil, s.updatePolicies(r, scope, func(p *catalog.Policies) error { return pol.set(p, data) })
		}
		if pol.namespace != "" {
			s.namespacePolicyRoutes(rt, pol, change)
		}

		if pol.topic != "" {
			rt.HandleTopic("GET", "/"+pol.topic,
				rest.TenantAdmin, func(r *http.Request, name edge.TopicName) (any, error) {
					return pol.response(s.topicPolicies(r, name), rest.BoolParam(r, "applied"),
						pol.noContent), s.checkPolicyTarget(name)
				})
			rt.HandleTopic("POST", "/"+pol.topic, rest.TenantAdmin, s.onTopic(change))
			rt.HandleTopic("DELETE", "/"+pol.topic, rest.TenantAdmin, s.onTopic(change))
		}
	}
}

func (s *service) namespacePolicyRoutes(rt *rest.Router, pol *policy, change scopeHandler) {
	s.handleNamespace(rt, "GET", "/"+pol.namespace, func(_ *http.Request, ns string) (any, error) {
		lowest := pol.topic == ""
		return pol.response(s.Broker.Catalog().Policies(ns), lowest, lowest && pol.noContent), nil
	})
	method := "POST"
	if pol.put {
		method = "PUT"
	}

	s.handleNamespace(rt, method, "/"+pol.namespace, change)
	if !pol.noDelete {
		s.handleNamespace(rt, "DELETE", "/"+pol.namespace, change)
	}

	if pol.namespace == "offloadPolicies" { // Pulsar uses a separate path to delete this policy.
		s.handleNamespace(rt, "DELETE", "/removeOffloadPolicies", change)
	}
}

// deleteTopicPolicies unsets all policies of a topic except its permissions.
func (s *service) deleteTopicPolicies(r *http.Request, scope string) (any, error) {
	return nil, s.updatePolicies(r, scope, func(p *catalog.Policies) error {
		*p = catalog.Policies{Permissions: p.Permissions, SubscriptionRoles: p.SubscriptionRoles}
		return nil
	})
}

// updatePolicies applies change to the policies of scope, which is a namespace or a topic. It
// rejects a result whose retention size does not exceed its backlog quota.
func (s *service) updatePolicies(r *http.Request, scope string, change func(*catalog.Policies) error) error {
	return s.Broker.UpdatePolicies(r.Context(), scope, func(p *catalog.Policies) error {
		before := *p
		if err := change(p); err != nil {
			return err
		}

		hasRetention := p.Retention != nil && p.Retention.MiB >= 0
		hasQuota := p.BacklogSize != nil && p.BacklogSize.Size > 0
		switch {
		case !hasRetention || !hasQuota || p.Retention.MiB<<20 > p.BacklogSize.Size:
			return nil
		case before.Retention == p.Retention:
			return rest.Errorf(http.StatusPreconditionFailed,
				"Backlog Quota exceeds configured retention quota for namespace. Please increase retention quota and retry")
		}

		return rest.Errorf(http.StatusPreconditionFailed,
			"Retention Quota must exceed configured backlog quota for namespace.")
	})
}

// onTopic returns a handler that calls h for a topic that can have policies.
func (s *service) onTopic(h scopeHandler) rest.TopicHandler {
	return func(r *http.Request, name edge.TopicName) (any, error) {
		if err := s.checkPolicyTarget(name); err != nil {
			return nil, err
		}

		return h(r, name.String())
	}
}

// checkPolicyTarget returns an error if name does not exist or is a partition. Partitions use the
// policies of their partitioned topic.
func (s *service) checkPolicyTarget(name edge.TopicName) error {
	if base, index := name.Partition(); index >= 0 && s.IsPartitioned(base) {
		return rest.Errorf(http.StatusPreconditionFailed, "Not allowed to set/get topic policy for a partition")
	}

	return s.CheckTopicExists(name)
}

// topicPolicies returns the policies of a topic. With the parameter applied, they include those that it inherits.
func (s *service) topicPolicies(r *http.Request, name edge.TopicName) *catalog.Policies {
	if rest.BoolParam(r, "applied") {
		return s.Broker.Catalog().Effective(name)
	}

	return s.Broker.Catalog().Policies(name.String())
}
