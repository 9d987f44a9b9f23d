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
	sizeQuota = "destination_storage"
	ageQuota  = "message_age"
)

// backlogQuotaRoutes registers the backlog quotas of namespaces and topics. The parameter
// backlogQuotaType selects the type and defaults to size. GET returns both types.
func (s *policyService) backlogQuotaRoutes(rt *rest.Router) {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	rt.Handle("GET"+ns+"backlogQuotaMap", rest.TenantAdmin, func(r *http.Request) (any, error) {
		name, err := s.ExistingNamespace(r)
		if err != nil {
			return nil, err
		}
		return quotaMap(s.Broker.Catalog().Policies(name)), nil
	})
	for _, method := range []string{"POST", "DELETE"} {
		rt.Handle(method+ns+"backlogQuota", rest.TenantAdmin, func(r *http.Request) (any, error) {
			name, err := s.ExistingNamespace(r)
			if err != nil {
				return nil, err
			}
			return nil, s.changeQuota(r, func(change func(*catalog.Policies) error) error { return s.updatePolicies(r, name, change) })
		})
	}
	rt.HandlePersistentTopic("GET", "/backlogQuotaMap", rest.TenantAdmin, s.topicQuotas)
	for _, method := range []string{"POST", "DELETE"} {
		rt.HandlePersistentTopic(method, "/backlogQuota", rest.TenantAdmin, func(r *http.Request, name edge.TopicName) (any, error) {
			return nil, s.changeQuota(r, func(change func(*catalog.Policies) error) error { return s.updateTopicPolicies(r, name, change) })
		})
	}
}

// backlogQuota is the JSON form of a quota. Limit is the deprecated name of Size.
type backlogQuota struct {
	Limit  int64  `json:"limit"`
	Size   int64  `json:"limitSize"`
	Time   int64  `json:"limitTime"`
	Policy string `json:"policy"`
}

func quotaMap(p *catalog.Policies) map[string]backlogQuota {
	m := map[string]backlogQuota{}
	for kind, q := range map[string]*catalog.BacklogQuota{sizeQuota: p.BacklogSize, ageQuota: p.BacklogAge} {
		if q != nil {
			m[kind] = backlogQuota{q.Size, q.Size, q.Time, q.Policy}
		}
	}
	return m
}

func (s *policyService) topicQuotas(r *http.Request, name edge.TopicName) (any, error) {
	if err := s.checkPolicyTarget(name); err != nil {
		return nil, err
	}
	if !rest.BoolParam(r, "applied") {
		return quotaMap(s.Broker.Catalog().Policies(name.String())), nil
	}
	m := map[string]backlogQuota{}
	for _, kind := range []string{sizeQuota, ageQuota} {
		m[kind] = backlogQuota{-1, -1, -1, catalog.QuotaHold}
	}
	for kind, quota := range quotaMap(s.Broker.Catalog().Effective(name)) {
		m[kind] = quota
	}
	return m, nil
}

// changeQuota sets or removes the quota that the request selects. It calls update to edit the
// policies of the namespace or topic.
func (s *policyService) changeQuota(r *http.Request, update func(func(*catalog.Policies) error) error) error {
	field, err := quotaField(r.URL.Query().Get("backlogQuotaType"))
	if err != nil {
		return err
	}
	if r.Method == http.MethodDelete {
		return update(func(p *catalog.Policies) error { *field(p) = nil; return nil })
	}
	data, err := rest.DecodeValue(r)
	if err != nil {
		return err
	}
	quota, err := parseQuota(data)
	if err != nil {
		return err
	}
	return update(func(p *catalog.Policies) error { *field(p) = quota; return nil })
}

func quotaField(kind string) (func(*catalog.Policies) **catalog.BacklogQuota, error) {
	switch kind {
	case "", sizeQuota:
		return func(p *catalog.Policies) **catalog.BacklogQuota { return &p.BacklogSize }, nil
	case ageQuota:
		return func(p *catalog.Policies) **catalog.BacklogQuota { return &p.BacklogAge }, nil
	default:
		return nil, rest.Errorf(http.StatusNotFound, "Unknown backlog quota type %q", kind)
	}
}

func parseQuota(data []byte) (*catalog.BacklogQuota, error) {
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
