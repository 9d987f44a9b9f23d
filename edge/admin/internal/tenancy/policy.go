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

// rule is one policy that can be set for namespaces or topics (protocol 5.2, captures
// curl-namespace-policies and curl-topic-policies).
type rule struct {
	namespace, topic string // last parts of its paths, "" where there is none
	member           string // its name in a namespace's policies object
	byCluster        bool   // where it is an object by cluster
	verb             string // that sets it
	namespaceVerb    string // that sets it for a namespace
	bare             int    // what GET answers for an unset one of a topic: 200 or 204, both without a body
	get              func(*catalog.Policies) any
	set              func(*catalog.Policies, []byte) error
	unset            func(*catalog.Policies)
	usual            any  // what holds where nothing is set, nil for nothing to tell
	blank            any  // what GET answers for an unset one, nil for no body
	bodiless         bool // set without a body it is unset
	plain            bool // its value is bare text
	lasting          bool // of a namespace it cannot be deleted
}

// ruleOf makes a rule of one field. check says why a value is refused.
func ruleOf[T any](namespace, topic, member string, field func(*catalog.Policies) **T, check func(*T) error, usual any) rule {
	return rule{
		namespace: namespace, topic: topic, member: member, verb: http.MethodPost, namespaceVerb: http.MethodPost, bare: http.StatusOK, usual: usual,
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

// answering changes what GET answers for an unset one.
func (r rule) answering(status int) rule {
	r.bare = status
	return r
}

// or changes what holds where nothing is set.
func (r rule) or(usual any) rule {
	r.usual = usual
	return r
}

// showing changes what GET answers where nothing is set.
func (r rule) showing(blank any) rule {
	r.blank = blank
	return r
}

// orNothing says that setting nothing unsets it.
func (r rule) orNothing() rule {
	r.bodiless = true
	return r
}

// forGood says that a namespace's is changed and never deleted.
func (r rule) forGood() rule {
	r.lasting = true
	return r
}

// putOnNamespaces says that it is set for namespaces by PUT.
func (r rule) putOnNamespaces() rule {
	r.namespaceVerb = http.MethodPut
	return r
}

// byClusters says that the policies object has one for each cluster.
func (r rule) byClusters() rule {
	r.byCluster = true
	return r
}

// anything takes every value.
func anything[T any](*T) error { return nil }

// atMost is a rule about how many there may be: 0, no limit, and what is above.
func atMost(namespace, topic, member string, field func(*catalog.Policies) **int64) rule {
	return ruleOf(namespace, topic, member, field, func(n *int64) error {
		if *n < 0 {
			return rest.Errorf(http.StatusPreconditionFailed, "%s must be 0 or more", cmp.Or(topic, namespace))
		}
		return nil
	}, 0)
}

// ruleRoutes: all of them, but for the quotas, which have a shape of their own.
func (s *policyService) ruleRoutes(rt *rest.Router) {
	rt.HandlePersistentTopic("DELETE", "/policies", rest.TenantAdmin, s.dropRules)
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	for _, r := range s.rules() {
		if r.namespace != "" {
			rt.Handle("GET"+ns+r.namespace, rest.TenantAdmin, func(q *http.Request) (any, error) { return s.getRule(q, r) })
			rt.Handle(r.namespaceVerb+ns+r.namespace, rest.TenantAdmin, func(q *http.Request) (any, error) { return s.setNamespaceRule(q, r) })
			if !r.lasting {
				rt.Handle("DELETE"+ns+r.namespace, rest.TenantAdmin, func(q *http.Request) (any, error) { return s.dropNamespaceRule(q, r) })
			}
		}
		if r.namespace == "offloadPolicies" { // Pulsar deletes this policy at a path of its own
			rt.Handle("DELETE"+ns+"removeOffloadPolicies", rest.TenantAdmin, func(q *http.Request) (any, error) { return s.dropNamespaceRule(q, r) })
		}
		if r.topic != "" {
			s.topicRule(rt, r)
		}
	}
}

// dropRules unsets all of a topic's own, but leaves who may do what.
func (s *policyService) dropRules(q *http.Request, name edge.TopicName) (any, error) {
	return nil, s.changeTopicRule(q, name, func(p *catalog.Policies) error {
		*p = catalog.Policies{Permissions: p.Permissions, SubscriptionRoles: p.SubscriptionRoles}
		return nil
	})
}

// value reads the body of a request that sets something, nil if nothing is to be set.
// Numbers and booleans may come as strings.
func value(q *http.Request, r rule) ([]byte, error) {
	if r.plain {
		data, err := io.ReadAll(q.Body)
		if err != nil {
			return nil, rest.Errorf(http.StatusBadRequest, "Body could not be read")
		}
		return rest.Marshal(string(data))
	}
	data, err := rest.DecodeValue(q)
	if r.bodiless && errors.Is(err, rest.ErrEmptyBody) {
		return nil, nil
	}
	return data, err
}

func (s *policyService) getRule(q *http.Request, r rule) (any, error) {
	ns, err := s.ExistingNamespace(q)
	if err != nil {
		return nil, err
	}
	if v := r.get(s.Broker.Catalog().Policies(ns)); v != nil {
		return v, nil
	}
	switch {
	case r.blank != nil:
		return r.blank, nil
	case r.topic == "" && r.usual != nil:
		return r.usual, nil
	}
	return rest.Empty{}, nil
}

func (s *policyService) setNamespaceRule(q *http.Request, r rule) (any, error) {
	ns, err := s.ExistingNamespace(q)
	if err != nil {
		return nil, err
	}
	data, err := value(q, r)
	if err != nil {
		return nil, err
	}
	return nil, s.changeRules(q, ns, func(p *catalog.Policies) error { return r.change(p, data) })
}

// change sets it, or unsets it without data.
func (r rule) change(p *catalog.Policies, data []byte) error {
	if data == nil || string(bytes.Join(bytes.Fields(data), nil)) == "[]" { // an empty list says nothing
		r.unset(p)
		return nil
	}
	return r.set(p, data)
}

func (s *policyService) dropNamespaceRule(q *http.Request, r rule) (any, error) {
	ns, err := s.ExistingNamespace(q)
	if err != nil {
		return nil, err
	}
	return nil, s.changeRules(q, ns, func(p *catalog.Policies) error { r.unset(p); return nil })
}

// changeRules changes what is set for a namespace or topic, and refuses what makes no
// sense together.
func (s *policyService) changeRules(q *http.Request, of string, change func(*catalog.Policies) error) error {
	return s.Broker.UpdatePolicies(q.Context(), of, func(p *catalog.Policies) error {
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

func (s *policyService) topicRule(rt *rest.Router, r rule) {
	rt.HandleTopic("GET", "/"+r.topic, rest.TenantAdmin, func(q *http.Request, name edge.TopicName) (any, error) { return s.getTopicRule(q, name, r) })
	rt.HandleTopic(r.verb, "/"+r.topic, rest.TenantAdmin, func(q *http.Request, name edge.TopicName) (any, error) {
		data, err := topicValue(q, r)
		if err != nil {
			return nil, err
		}
		return nil, s.changeTopicRule(q, name, func(p *catalog.Policies) error { return r.change(p, data) })
	})
	rt.HandleTopic("DELETE", "/"+r.topic, rest.TenantAdmin, func(q *http.Request, name edge.TopicName) (any, error) {
		return nil, s.changeTopicRule(q, name, func(p *catalog.Policies) error { r.unset(p); return nil })
	})
}

// topicValue is value, but for the one that comes in the query.
func topicValue(q *http.Request, r rule) ([]byte, error) {
	if text := q.URL.Query().Get(r.topic); text != "" {
		if _, err := strconv.ParseInt(text, 10, 64); err != nil {
			return nil, rest.Errorf(http.StatusNotFound, "%q is no number", text)
		}
		return []byte(text), nil
	}
	return value(q, r)
}

// ruled is the base name of a topic that exists and may have rules of its own.
func (s *policyService) ruled(name edge.TopicName) error {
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

func (s *policyService) getTopicRule(q *http.Request, name edge.TopicName, r rule) (any, error) {
	if err := s.ruled(name); err != nil {
		return nil, err
	}
	rules := s.Broker.Catalog().Policies(name.String())
	if rest.BoolParam(q, "applied") {
		rules = s.Broker.Catalog().Effective(name)
	}
	v := r.get(rules)
	switch {
	case v != nil:
		return v, nil
	case rest.BoolParam(q, "applied") && r.usual != nil:
		return r.usual, nil
	case r.blank != nil:
		return r.blank, nil
	case r.bare == http.StatusNoContent:
		return nil, nil
	}
	return rest.Empty{}, nil
}

func (s *policyService) changeTopicRule(q *http.Request, name edge.TopicName, change func(*catalog.Policies) error) error {
	if err := s.ruled(name); err != nil {
		return err
	}
	return s.changeRules(q, name.String(), change)
}
