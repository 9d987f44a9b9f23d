package tenancy

import (
	"encoding/json"
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
)

// The types of backlog quota.
const (
	quotaOfSize = "destination_storage"
	quotaOfAge  = "message_age"
)

// backlogQuotaRoutes registers the backlog quotas of namespaces and topics. The parameter
// backlogQuotaType selects the type and defaults to size. GET returns both types.
func (s *policyService) backlogRoutes(rt *rest.Router) {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	rt.Handle("GET"+ns+"backlogQuotaMap", rest.TenantAdmin, func(q *http.Request) (any, error) {
		name, err := s.ExistingNamespace(q)
		if err != nil {
			return nil, err
		}
		return quotas(s.Broker.Catalog().Policies(name)), nil
	})
	for _, verb := range []string{"POST", "DELETE"} {
		rt.Handle(verb+ns+"backlogQuota", rest.TenantAdmin, func(q *http.Request) (any, error) {
			name, err := s.ExistingNamespace(q)
			if err != nil {
				return nil, err
			}
			return nil, s.changeQuota(q, func(change func(*catalog.Policies) error) error { return s.changeRules(q, name, change) })
		})
	}
	rt.HandlePersistentTopic("GET", "/backlogQuotaMap", rest.TenantAdmin, s.topicQuotas)
	for _, verb := range []string{"POST", "DELETE"} {
		rt.HandlePersistentTopic(verb, "/backlogQuota", rest.TenantAdmin, func(q *http.Request, name edge.TopicName) (any, error) {
			return nil, s.changeQuota(q, func(change func(*catalog.Policies) error) error { return s.changeTopicRule(q, name, change) })
		})
	}
}

// backlogQuota is the JSON form of a quota. Limit is the deprecated name of Size.
type quota struct {
	Limit  int64  `json:"limit"`
	Size   int64  `json:"limitSize"`
	Time   int64  `json:"limitTime"`
	Policy string `json:"policy"`
}

func quotas(p *catalog.Policies) map[string]quota {
	m := map[string]quota{}
	for kind, q := range map[string]*catalog.BacklogQuota{quotaOfSize: p.BacklogSize, quotaOfAge: p.BacklogAge} {
		if q != nil {
			m[kind] = quota{q.Size, q.Size, q.Time, q.Policy}
		}
	}
	return m
}

func (s *policyService) topicQuotas(q *http.Request, name edge.TopicName) (any, error) {
	if err := s.ruled(name); err != nil {
		return nil, err
	}
	if !rest.BoolParam(q, "applied") {
		return quotas(s.Broker.Catalog().Policies(name.String())), nil
	}
	m := map[string]quota{}
	for _, kind := range []string{quotaOfSize, quotaOfAge} {
		m[kind] = quota{-1, -1, -1, catalog.QuotaHold}
	}
	for kind, own := range quotas(s.Broker.Catalog().Effective(name)) {
		m[kind] = own
	}
	return m, nil
}

// changeQuota sets or removes the quota that the request selects. It calls update to edit the
// policies of the namespace or topic.
func (s *policyService) changeQuota(q *http.Request, by func(func(*catalog.Policies) error) error) error {
	field, err := quotaField(q.URL.Query().Get("backlogQuotaType"))
	if err != nil {
		return err
	}
	if q.Method == http.MethodDelete {
		return by(func(p *catalog.Policies) error { *field(p) = nil; return nil })
	}
	data, err := rest.DecodeValue(q)
	if err != nil {
		return err
	}
	wanted, err := quotaOf(data)
	if err != nil {
		return err
	}
	return by(func(p *catalog.Policies) error { *field(p) = wanted; return nil })
}

func quotaField(kind string) (func(*catalog.Policies) **catalog.BacklogQuota, error) {
	switch kind {
	case "", quotaOfSize:
		return func(p *catalog.Policies) **catalog.BacklogQuota { return &p.BacklogSize }, nil
	case quotaOfAge:
		return func(p *catalog.Policies) **catalog.BacklogQuota { return &p.BacklogAge }, nil
	default:
		return nil, rest.Errorf(http.StatusNotFound, "Unknown backlog quota type %q", kind)
	}
}

func quotaOf(data []byte) (*catalog.BacklogQuota, error) {
	var in struct {
		Limit, LimitSize, LimitTime *int64
		Policy                      string
	}
	if err := json.Unmarshal(data, &in); err != nil {
		return nil, rest.InvalidBody(err)
	}
	switch in.Policy {
	case catalog.QuotaHold, catalog.QuotaFail, catalog.QuotaEvict:
	default:
		return nil, rest.Errorf(http.StatusBadRequest, "Backlog quota needs a policy: %s, %s or %s", catalog.QuotaHold, catalog.QuotaFail, catalog.QuotaEvict)
	}
	out := &catalog.BacklogQuota{Policy: in.Policy}
	for _, v := range []*int64{in.Limit, in.LimitSize} { // limitSize takes precedence
		if v != nil && (out.Size == 0 || *v != 0) {
			out.Size = *v
		}
	}
	if in.LimitTime != nil {
		out.Time = *in.LimitTime
	}
	return out, nil
}
