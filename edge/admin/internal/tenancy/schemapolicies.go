package tenancy

import (
	"encoding/json"
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
	"wayside/edge/schema"
)

// schemaPolicyRoutes registers the policies for schema compatibility, validation and automatic
// updates. Unlike other namespace policies, these always have a value and cannot be deleted. As in
// Pulsar, an unknown strategy counts as UNDEFINED.
func (s *policyService) schemaPolicyRoutes(rt *rest.Router) {
	const ns = " /admin/v2/namespaces/{tenant}/{namespace}/"
	strategy := func(p *catalog.Policies) **string { return &p.SchemaStrategy }
	autoUpdateStrategy := func(p *catalog.Policies) **string { return &p.SchemaAutoUpdateStrategy }
	rt.Handle("GET"+ns+"schemaCompatibilityStrategy", rest.TenantAdmin, getSchemaPolicy(s, strategy, edge.StrategyUndefined.String()))
	rt.Handle("PUT"+ns+"schemaCompatibilityStrategy", rest.TenantAdmin, setSchemaPolicy(s, strategy, knownStrategy))
	rt.Handle("GET"+ns+"schemaAutoUpdateCompatibilityStrategy", rest.TenantAdmin, getSchemaPolicy(s, autoUpdateStrategy, nil))
	rt.Handle("PUT"+ns+"schemaAutoUpdateCompatibilityStrategy", rest.TenantAdmin, setSchemaPolicy(s, autoUpdateStrategy, knownAutoUpdate))
	for name, field := range map[string]func(*catalog.Policies) **bool{
		"schemaValidationEnforced": func(p *catalog.Policies) **bool { return &p.SchemaEnforced },
		"isAllowAutoUpdateSchema":  func(p *catalog.Policies) **bool { return &p.SchemaAutoUpdate },
	} {
		fallback := name == "isAllowAutoUpdateSchema" && s.Broker.Options().SchemaAutoUpdate
		rt.Handle("GET"+ns+name, rest.TenantAdmin, getSchemaPolicy(s, field, fallback))
		rt.Handle("POST"+ns+name, rest.TenantAdmin, setSchemaPolicy(s, field, func(v *bool) *bool { return v }))
	}
	rt.HandleTopic("GET", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.topicStrategy)
	rt.HandleTopic("PUT", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.setTopicStrategy)
	rt.HandleTopic("DELETE", "/schemaCompatibilityStrategy", rest.TenantAdmin, s.deleteTopicStrategy)
	rt.HandleTopic("GET", "/schemaValidationEnforced", rest.TenantAdmin, s.topicEnforced)
	rt.HandleTopic("POST", "/schemaValidationEnforced", rest.TenantAdmin, s.setTopicEnforced)
}

// getSchemaPolicy returns a handler that answers with a namespace policy, or with fallback if it is
// unset.
func getSchemaPolicy[T any](s *policyService, field func(*catalog.Policies) **T, fallback any) rest.Handler {
	return func(r *http.Request) (any, error) {
		ns, err := s.ExistingNamespace(r)
		if err != nil {
			return nil, err
		}
		if v := *field(s.Broker.Catalog().Policies(ns)); v != nil {
			return *v, nil
		}
		return fallback, nil
	}
}

// setSchemaPolicy returns a handler that sets a namespace policy to the result of normalize. A nil
// result unsets it.
func setSchemaPolicy[T any](s *policyService, field func(*catalog.Policies) **T, normalize func(*T) *T) rest.Handler {
	return func(r *http.Request) (any, error) {
		ns, err := s.ExistingNamespace(r)
		if err != nil {
			return nil, err
		}
		value, err := decodeSchemaPolicy(r, normalize)
		if err != nil {
			return nil, err
		}
		return nil, s.Broker.UpdatePolicies(r.Context(), ns, func(p *catalog.Policies) error {
			*field(p) = value
			return nil
		})
	}
}

func decodeSchemaPolicy[T any](r *http.Request, normalize func(*T) *T) (*T, error) {
	var raw json.RawMessage
	value := new(T)
	present, err := rest.DecodeBody(r, &raw)
	switch {
	case err != nil:
		return nil, err
	case !present:
		return nil, nil
	}
	if err := json.Unmarshal(rest.CoerceScalars(raw), value); err != nil {
		return nil, rest.InvalidBody(err)
	}
	return normalize(value), nil
}

func knownStrategy(name *string) *string {
	if strategy, ok := edge.ParseSchemaStrategy(*name); !ok || strategy == edge.StrategyUndefined {
		return nil
	}
	return name
}

func knownAutoUpdate(name *string) *string {
	if !schema.KnownAutoUpdate(*name) {
		return nil
	}
	return name
}

func (s *policyService) topicStrategy(r *http.Request, name edge.TopicName) (any, error) {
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

func (s *policyService) changeSchemaPolicy(r *http.Request, name edge.TopicName, change func(*catalog.Policies)) error {
	if err := s.CheckTopicExists(name); err != nil {
		return err
	}
	base, _ := name.Partition()
	return s.Broker.UpdatePolicies(r.Context(), base.String(), func(p *catalog.Policies) error {
		change(p)
		return nil
	})
}

func (s *policyService) setTopicStrategy(r *http.Request, name edge.TopicName) (any, error) {
	value, err := decodeSchemaPolicy(r, knownStrategy)
	if err != nil {
		return nil, err
	}
	return nil, s.changeSchemaPolicy(r, name, func(p *catalog.Policies) { p.SchemaStrategy = value })
}

func (s *policyService) deleteTopicStrategy(r *http.Request, name edge.TopicName) (any, error) {
	return nil, s.changeSchemaPolicy(r, name, func(p *catalog.Policies) { p.SchemaStrategy = nil })
}

func (s *policyService) topicEnforced(r *http.Request, name edge.TopicName) (any, error) {
	if err := s.CheckTopicExists(name); err != nil {
		return nil, err
	}
	enforced := s.Broker.Catalog().Effective(name).SchemaEnforced
	return enforced != nil && *enforced, nil
}

func (s *policyService) setTopicEnforced(r *http.Request, name edge.TopicName) (any, error) {
	value, err := decodeSchemaPolicy(r, func(v *bool) *bool { return v })
	if err != nil {
		return nil, err
	}
	return nil, s.changeSchemaPolicy(r, name, func(p *catalog.Policies) { p.SchemaEnforced = value })
}

// parseSchemaPolicies sets the schema policies in p from the fields of a policies object.
func parseSchemaPolicies(fields map[string]json.RawMessage, p *catalog.Policies) error {
	var in struct {
		Strategy           *string `json:"schema_compatibility_strategy"`
		AutoUpdateStrategy *string `json:"schema_auto_update_compatibility_strategy"`
		AutoUpdate         *bool   `json:"is_allow_auto_update_schema"`
		Enforced           *bool   `json:"schema_validation_enforced"`
	}
	raw, err := rest.Marshal(fields)
	if err == nil {
		err = json.Unmarshal(raw, &in)
	}
	if err != nil {
		return rest.InvalidBody(err)
	}
	if in.Strategy != nil {
		p.SchemaStrategy = knownStrategy(in.Strategy)
	}
	if in.AutoUpdateStrategy != nil {
		p.SchemaAutoUpdateStrategy = knownAutoUpdate(in.AutoUpdateStrategy)
	}
	p.SchemaAutoUpdate = in.AutoUpdate
	if in.Enforced != nil && *in.Enforced {
		p.SchemaEnforced = in.Enforced
	}
	return nil
}

// formatSchemaPolicies sets the schema fields of object. autoUpdate is the broker's default.
func formatSchemaPolicies(object *namespacePolicies, p *catalog.Policies, autoUpdate bool) {
	object.SchemaCompatibility, object.SchemaAutoUpdate = edge.StrategyUndefined.String(), p.SchemaAutoUpdateStrategy
	if p.SchemaStrategy != nil {
		object.SchemaCompatibility = *p.SchemaStrategy
	}
	if object.AllowAutoUpdateSchema = autoUpdate; p.SchemaAutoUpdate != nil {
		object.AllowAutoUpdateSchema = *p.SchemaAutoUpdate
	}
	object.SchemaEnforced = p.SchemaEnforced != nil && *p.SchemaEnforced
}
