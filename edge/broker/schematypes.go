package broker

import "wayside/edge"

// plainRules knows of equal bytes only: what is left without Options.SchemaChecker.
type plainRules struct{}

func (plainRules) Validate(*edge.Schema) error { return nil }

func (plainRules) Find(s *edge.Schema, among []edge.Schema) int {
	for i := range among {
		if sameSchema(&among[i], s) {
			return i
		}
	}
	return -1
}

func (r plainRules) CheckCompatible(s *edge.Schema, have []edge.Schema, _ edge.SchemaStrategy) error {
	if len(have) > 0 && r.Find(s, have) < 0 {
		return edge.ErrIncompatibleSchema
	}
	return nil
}

func (r plainRules) CheckReadable(s *edge.Schema, have []edge.Schema, strategy edge.SchemaStrategy) error {
	return r.CheckCompatible(s, have, strategy)
}
