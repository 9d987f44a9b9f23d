package schema

import (
	"cmp"

	"wayside/edge"
)

// Policy is how a topic's schemas are looked after.
type Policy struct {
	Strategy   edge.SchemaStrategy // never StrategyUndefined
	AutoUpdate bool                // producers and consumers may bring new schemas
	Enforced   bool                // producers without a schema are refused where there is one
}

// AutoUpdateOff is the older name of a strategy which says that clients may not bring new
// schemas; see autoUpdateStrategies for the others.
const AutoUpdateOff = "AutoUpdateDisabled"

// autoUpdateStrategies are the names under which strategies once were set for clients.
var autoUpdateStrategies = map[string]edge.SchemaStrategy{
	AutoUpdateOff: edge.AlwaysIncompatible,
	"Backward":    edge.Backward, "Forward": edge.Forward, "Full": edge.Full,
	"AlwaysCompatible":   edge.AlwaysCompatible,
	"BackwardTransitive": edge.BackwardTransitive, "ForwardTransitive": edge.ForwardTransitive, "FullTransitive": edge.FullTransitive,
}

// KnownAutoUpdate reports whether a name is one of a strategy for clients.
func KnownAutoUpdate(name string) bool {
	_, ok := autoUpdateStrategies[name]
	return ok
}

// Policy merges what topic, namespace and broker say. A broker that enforces does
// so everywhere (watched on 4.0.7).
func (r *Registry) Policy(name edge.TopicName) Policy {
	own := r.cfg.Defaults
	p := r.cfg.Catalog.Effective(name)
	if p.SchemaStrategy != nil {
		own.Strategy, _ = edge.ParseSchemaStrategy(*p.SchemaStrategy)
	} else if p.SchemaAutoUpdateStrategy != nil {
		own.Strategy = autoUpdateStrategies[*p.SchemaAutoUpdateStrategy]
	}
	own.Strategy = cmp.Or(own.Strategy, r.cfg.Defaults.Strategy, edge.Full)
	if p.SchemaAutoUpdate != nil {
		own.AutoUpdate = *p.SchemaAutoUpdate
	}
	if p.SchemaEnforced != nil {
		own.Enforced = own.Enforced || *p.SchemaEnforced
	}
	return own
}
