package schema

import (
	"cmp"

	"wayside/edge"
)

// Policy is the effective schema configuration of a topic.
type Policy struct {
	Strategy   edge.SchemaStrategy // compatibility strategy; never StrategyUndefined
	AutoUpdate bool                // producers and consumers may register new schema versions
	Enforced   bool                // producers without a schema are rejected if the topic has one
}

// autoUpdateStrategies maps the names of Pulsar's deprecated auto-update strategies to
// compatibility strategies.
var autoUpdateStrategies = map[string]edge.SchemaStrategy{
	"AutoUpdateDisabled": edge.AlwaysIncompatible,
	"AlwaysCompatible":   edge.AlwaysCompatible,
	"Backward":           edge.Backward,
	"Forward":            edge.Forward,
	"Full":               edge.Full,
	"BackwardTransitive": edge.BackwardTransitive,
	"ForwardTransitive":  edge.ForwardTransitive,
	"FullTransitive":     edge.FullTransitive,
}

// KnownAutoUpdate reports whether name is one of Pulsar's deprecated auto-update strategies.
func KnownAutoUpdate(name string) bool {
	_, ok := autoUpdateStrategies[name]
	return ok
}

// Policy returns the effective policy of a topic. The topic's settings override the namespace's,
// which override the broker's. As in Pulsar 4.0.7, schema validation that the broker enforces
// cannot be turned off for a namespace or topic.
func (r *Registry) Policy(name edge.TopicName) Policy {
	policy := r.cfg.Defaults
	p := r.cfg.Catalog.Effective(name)
	if p.SchemaStrategy != nil {
		policy.Strategy, _ = edge.ParseSchemaStrategy(*p.SchemaStrategy)
	} else if p.SchemaAutoUpdateStrategy != nil {
		policy.Strategy = autoUpdateStrategies[*p.SchemaAutoUpdateStrategy]
	}

	policy.Strategy = cmp.Or(policy.Strategy, r.cfg.Defaults.Strategy, edge.Full)
	if p.SchemaAutoUpdate != nil {
		policy.AutoUpdate = *p.SchemaAutoUpdate
	}

	if p.SchemaEnforced != nil {
		policy.Enforced = policy.Enforced || *p.SchemaEnforced
	}

	return policy
}
