package tenancy

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
	"wayside/edge/schema"
)

// The schema policies that both namespaces and topics have. Their endpoints on topics differ from those of other
// policies: a partition stands for its partitioned topic.
func strategyPolicy() *policy {
	return &policy{
		namespace: "schemaCompatibilityStrategy", field: "schema_compatibility_strategy", check: typed(checkStrategy),
		unsetValue: edge.StrategyUndefined.String(), put: true, emptyUnsets: true, noDelete: true,
	}
}

func enforcedPolicy() *policy {
	return &policy{
		namespace:   "schemaValidationEnforced",
		field:       "schema_validation_enforced",
		unsetValue:  false,
		emptyUnsets: true,
		noDelete:    true,
	}
}

// schemaPolicies returns the policies of namespaces for schema compatibility, validation and automatic updates.
func (s *service) schemaPolicies() []*policy {
	return []*policy{
		strategyPolicy(),
		enforcedPolicy(),
		{
			namespace: "schemaAutoUpdateCompatibilityStrategy", field: "schema_auto_update_compatibility_strategy",
			check: typed(checkAutoUpdateStrategy), noContent: true, put: true, emptyUnsets: true, noDelete: true,
		},
		{
			namespace: "isAllowAutoUpdateSchema", field: "is_allow_auto_update_schema",
			defaultValue: s.Broker.Options().SchemaAutoUpdate, emptyUnsets: true, noDelete: true,
		},
	}
}

// checkStrategy treats an unknown strategy as UNDEFINED, as Pulsar does.
func checkStrategy(name *string) error {
	if strategy, ok := edge.ParseSchemaStrategy(*name); !ok || strategy == edge.StrategyUndefined {
		return errUnset
	}

	return nil
}

func checkAutoUpdateStrategy(name *string) error {
	if !schema.KnownAutoUpdate(*name) {
		return errUnset
	}

	return nil
}

func (s *service) topicSchemaPolicyRoutes(rt *rest.Router) {
	rt.HandleTopic("GET", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.topicStrategy)
	rt.HandleTopic("PUT", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.changeSchemaPolicy(strategyPolicy()))
	rt.HandleTopic("DELETE", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.changeSchemaPolicy(strategyPolicy()))
	rt.HandleTopic("GET", "/schemaValidationEnforced",
		rest.TenantAdmin, func(_ *http.Request, name edge.TopicName) (any, error) {
			return enforcedPolicy().response(s.Broker.Catalog().Effective(name), false, false), s.CheckTopicExists(name)
		})
	rt.HandleTopic("POST", "/schemaValidationEnforced", rest.TenantAdmin, s.changeSchemaPolicy(enforcedPolicy()))
}

func (s *service) topicStrategy(r *http.Request, name edge.TopicName) (any, error) {
	if err := s.CheckTopicExists(name); err != nil {
		return nil, err
	}

	if rest.BoolParam(r, "applied") {
		return s.Broker.Schemas().Policy(name).Strategy.String(), nil
	}

	base, _ := name.Partition()
	if own := s.Broker.Catalog().Policies(base.String()).SchemaStrategy; own != nil {
		return *own, nil
	}

	return rest.Empty{}, nil
}

func (s *service) changeSchemaPolicy(pol *policy) rest.TopicHandler {
	return func(r *http.Request, name edge.TopicName) (any, error) {
		data, err := pol.decode(r)
		if err == nil {
			err = s.CheckTopicExists(name)
		}

		if err != nil {
			return nil, err
		}

		base, _ := name.Partition()

		return nil, s.Broker.UpdatePolicies(r.Context(), base.String(), func(p *catalog.Policies) error {
			return pol.set(p, data)
		})
	}
}
