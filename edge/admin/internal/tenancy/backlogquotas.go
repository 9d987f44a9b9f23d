package tenancy

import (
	"cmp"
	"encoding/json"
	"maps"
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
func (s *service) backlogQuotaRoutes(rt *rest.Router) {
	s.handleNamespace(rt, "GET", "/backlogQuotaMap", func(_ *http.Request, ns string) (any, error) {
		return quotaMap(s.Broker.Catalog().Policies(ns)), nil
	})
	rt.HandlePersistentTopic("GET", "/backlogQuotaMap", rest.TenantAdmin, s.topicQuotas)

	for _, method := range []string{"POST", "DELETE"} {
		s.handleNamespace(rt, method, "/backlogQuota", s.changeQuota)
		rt.HandlePersistentTopic(method, "/backlogQuota", rest.TenantAdmin, s.onTopic(s.changeQuota))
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

func (s *service) topicQuotas(r *http.Request, name edge.TopicName) (any, error) {
	m := map[string]backlogQuota{}
	if rest.BoolParam(r, "applied") {
		none := backlogQuota{-1, -1, -1, catalog.QuotaHold}
		m[sizeQuota] = none
		m[ageQuota] = none
	}

	maps.Copy(m, quotaMap(s.topicPolicies(r, name)))

	return m, s.checkPolicyTarget(name)
}

// changeQuota sets or removes the quota that the request selects.
func (s *service) changeQuota(r *http.Request, scope string) (_ any, err error) {
	var data []byte
	if r.Method != http.MethodDelete {
		if data, err = rest.DecodeValue(r); err != nil {
			return nil, err
		}
	}

	return nil, s.updatePolicies(r, scope, func(p *catalog.Policies) error {
		return setQuota(p, r.URL.Query().Get("backlogQuotaType"), data)
	})
}

// setQuota sets the quota of a type to the JSON value data, or removes it if data is nil.
func setQuota(p *catalog.Policies, kind string, data []byte) (err error) {
	switch kind {
	case "", sizeQuota:
		p.BacklogSize, err = parseQuota(data)
	case ageQuota:
		p.BacklogAge, err = parseQuota(data)
	default:
		err = rest.Errorf(http.StatusNotFound, "Unknown backlog quota type %q", kind)
	}

	return err
}

func parseQuota(data []byte) (*catalog.BacklogQuota, error) {
	if data == nil {
		return nil, nil
	}

	var in struct {
		Limit, LimitSize, LimitTime int64
		Policy                      string
	}
	if err := json.Unmarshal(data, &in); err != nil {
		return nil, rest.InvalidBody(err)
	}

	switch in.Policy {
	case catalog.QuotaHold, catalog.QuotaFail, catalog.QuotaEvict:
	default:
		return nil, rest.Errorf(http.StatusBadRequest, "Backlog quota needs a policy: %s, %s or %s",
			catalog.QuotaHold, catalog.QuotaFail, catalog.QuotaEvict)
	}

	return &catalog.BacklogQuota{Policy: in.Policy, Size: cmp.Or(in.LimitSize, in.Limit), Time: in.LimitTime}, nil
}
