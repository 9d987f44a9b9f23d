package plan

import "slices"

// Layout identifies the mappings of MQTT names to sources under which a pass has begun. When they change, each plan
// begins a new pass. A name can then move to another source, so the copies of a lower Generation must be sent first.
type Layout struct {
	Sum        uint32 `json:"sum"`                  // a checksum of the mappings; 0 if they are unknown
	Generation uint64 `json:"generation,omitempty"` // counts their changes, and never falls within a plan
}

// nextLayout returns the layout for the mappings with a checksum, which is 0 if no route depends on them.
func nextLayout(former []Plan, sum uint32) (l Layout) {
	for _, p := range former {
		if own := p.Last().Layout; l.Sum == 0 || own.Generation > l.Generation {
			l = own
		}
	}

	switch {
	case sum == 0 || sum == l.Sum:
		return l
	case l.Sum == 0:
		return Layout{Sum: sum}
	}

	return Layout{Sum: sum, Generation: l.Generation + 1}
}

// Generation returns the Layout.Generation of the pass with a number.
func (p *Plan) Generation(number uint64) uint64 {
	for _, pass := range p.Passes {
		if pass.Number > 0 && pass.Number >= number {
			return pass.Layout.Generation
		}
	}

	return p.Last().Layout.Generation
}

// LastBefore returns the index of the plan's last own pass with a lower Layout.Generation, or -1.
func (p *Plan) LastBefore(generation uint64) int {
	for i, pass := range slices.Backward(p.Passes) {
		if pass.Number > 0 && pass.Layout.Generation < generation {
			return i
		}
	}

	return -1
}

// MayShareNames reports whether p may copy the same MQTT names for the same target as a plan of another source.
func (p *Plan) MayShareNames(other *Plan) bool {
	return p.Source != other.Source && p.Last().Target == other.Last().Target && p.overlaps(other.FiltersSince(0))
}
