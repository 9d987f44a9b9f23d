package copier

import (
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/pattern/filter"
)

// Filter is the selection of one route.
type Filter struct {
	Match  string   `json:"match"`
	Except []string `json:"except,omitempty"`
	High   bool     `json:"high,omitempty"`
}

// Selects reports whether an MQTT name matches the filter and none of its exceptions.
func (f Filter) Selects(name string) bool {
	return filter.Match(f.Match, name) && !slices.ContainsFunc(f.Except, func(e string) bool { return filter.Match(e, name) })
}

// covers reports whether f certainly selects every name that inner selects.
func (f Filter) covers(inner Filter) bool {
	for _, e := range f.Except {
		alsoExcepted := slices.ContainsFunc(inner.Except, func(other string) bool { return filter.Covers(other, e) })
		if filter.Overlaps(e, inner.Match) && !alsoExcepted {
			return false
		}
	}
	return filter.Covers(f.Match, inner.Match)
}

// Selection holds the filters of all routes with one source and target.
type Selection []Filter

// Selects reports whether a filter selects an MQTT name, and whether a high one does.
func (s Selection) Selects(name string) (selected, high bool) {
	for _, f := range s {
		if f.Selects(name) {
			selected = true
			high = high || f.High
		}
	}
	return selected, high
}

// Has reports whether s has a filter of the given priority.
func (s Selection) Has(high bool) bool {
	return slices.ContainsFunc(s, func(f Filter) bool { return f.High == high })
}

// Covers reports whether s certainly selects every name that inner selects.
func (s Selection) Covers(inner ...Filter) bool {
	for _, i := range inner {
		if !slices.ContainsFunc(s, func(f Filter) bool { return f.covers(i) }) {
			return false
		}
	}
	return true
}

func (s Selection) equal(other Selection) bool {
	return slices.EqualFunc(s, other, func(a, b Filter) bool {
		return a.Match == b.Match && a.High == b.High && slices.Equal(a.Except, b.Except)
	})
}

// Pass copies the entries in (After, UpTo] that its filters select and those of no earlier pass did.
type Pass struct {
	// Number increases within a plan. It is 0 for a pass that another plan has made to the same target, or from Discard.
	Number  uint64         `json:"number"`
	Filters Selection      `json:"filters"`
	Target  edge.TopicName `json:"target"`
	After   edge.Position  `json:"after"`
	UpTo    edge.Position  `json:"upTo"` // edge.Latest until an edit ends the pass
}

// Plan is the stored description of a copier.
type Plan struct {
	ID       string         `json:"id"` // its first filter at creation; unique for the source
	Source   edge.TopicName `json:"source"`
	Passes   []Pass         `json:"passes"`            // oldest first; never empty
	Restored Restore        `json:"restored,omitzero"` // zero unless the store came from a backup or another store
}

// Restore describes a source and its plan in a backup. The original may have copied and forwarded its entries since.
//
// If it did so in the same run and pass, both stores give a copy the same index in the queue. The restored store then
// keeps that run, so that the cloud deduplicates the copy. Other copies of these entries are possible duplicates.
type Restore struct {
	End edge.Position `json:"end"` // the last entry
	// Run is that entry's edge.EntryMetadata.Run, and Pass the number of the last pass. They are set only until the
	// first stop, because it is not saved whether the copier has missed entries.
	Run, Pass uint64 `json:"-"`
}

// has reports whether an entry came from the backup.
func (r Restore) has(e *edge.Entry) bool { return r != Restore{} && !r.End.Less(e.Position) }

// Subscription returns the name of the copier's subscription.
func (p *Plan) Subscription() string { return edge.CopierPrefix + p.ID }

// Queue returns the name of the normal or the high queue.
func (p *Plan) Queue(high bool) edge.TopicName {
	if high {
		return p.Source.RouteQueue(p.ID + " (high)")
	}
	return p.Source.RouteQueue(p.ID)
}

// HasQueue reports whether name is one of the two queues.
func (p *Plan) HasQueue(name edge.TopicName) bool {
	return name == p.Queue(false) || name == p.Queue(true)
}

// Feeds reports whether new messages of the source can go to a queue.
func (p *Plan) Feeds(queue edge.TopicName) bool {
	return p.Active() && p.HasQueue(queue) && p.Last().Filters.Has(queue == p.Queue(true))
}

// Last returns the latest pass.
func (p *Plan) Last() *Pass { return &p.Passes[len(p.Passes)-1] }

// Active reports whether the copier has routes. Otherwise it only finishes its passes.
func (p *Plan) Active() bool { return p.Last().UpTo == edge.Latest }

// copied reports whether a pass before the one at index i has copied a name at a position.
func (p *Plan) copied(i int, name string, at edge.Position) bool {
	for _, earlier := range p.Passes[:i] {
		if earlier.UpTo.Less(at) {
			continue
		}
		if selected, _ := earlier.Filters.Selects(name); selected {
			return true
		}
	}
	return false
}

// Want holds the filters of the routes with one source and target.
type Want struct {
	Source, Target edge.TopicName
	Filters        Selection
}

// Edit returns the plans after a change of the routes, and does not modify former. A plan continues with the same
// target, or else with the same filters if its target is gone and they select all of its backlog. No plan is removed. end
// returns the position of the last entry that the former filters apply to, and unsent is Plan.OldestUnsent.
func Edit(former []Plan, wants []Want, end func(source edge.TopicName) edge.Position, unsent func(*Plan) uint64) []Plan {
	corrects := func(p *Plan, w *Want) bool {
		return sameNames(p.Last().Filters, w.Filters) && !slices.ContainsFunc(p.Passes, func(pass Pass) bool {
			return pass.Number > 0 && !w.Filters.Covers(pass.Filters...) && pass.Number >= unsent(p)
		})
	}
	plans := slices.Clone(former)
	served := make([]*Want, len(plans))
	for _, continues := range []func(*Plan, *Want) bool{
		func(p *Plan, w *Want) bool { return p.Last().Target == w.Target },
		func(p *Plan, w *Want) bool { return p.Active() && corrects(p, w) },
		corrects,
	} {
		for k := range wants {
			for i := range plans {
				w := &wants[k]
				if served[i] == nil && !slices.Contains(served, w) && plans[i].Source == w.Source && continues(&plans[i], w) {
					served[i] = w
				}
			}
		}
	}
	for i, w := range served {
		p := &plans[i]
		p.Passes = slices.Clone(p.Passes)
		if p.Active() && w != nil && p.Last().Target == w.Target && p.Last().Filters.equal(w.Filters) {
			continue
		}
		if p.Active() {
			p.Last().UpTo = end(p.Source)
		}
		if w != nil {
			p.addPass(plans, w, p.Last().Number+1)
		}
	}
	for k := range wants {
		if !slices.Contains(served, &wants[k]) {
			plans = append(plans, newPlan(plans, &wants[k]))
		}
	}
	return plans
}

func sameNames(a, b Selection) bool { return a.Covers(b...) && b.Covers(a...) }

// maxID is the length in bytes at which a filter is cut to form a Plan.ID.
const maxID = 200

// newPlan returns a plan with an ID that none of the others has.
func newPlan(others []Plan, w *Want) Plan {
	first := w.Filters[0].Match
	first = strings.ToValidUTF8(first[:min(len(first), maxID)], "")
	p := Plan{ID: first, Source: w.Source}
	collides := func(o Plan) bool { return o.HasQueue(p.Queue(false)) || o.HasQueue(p.Queue(true)) }
	for n := 2; slices.ContainsFunc(others, collides); n++ {
		p.ID = first + "-" + strconv.Itoa(n)
	}
	for _, other := range others {
		if other.Source == w.Source {
			p.Restored.End = edge.Max(p.Restored.End, other.Restored.End)
		}
	}
	p.addPass(others, w, 1)
	return p
}

// addPass adds a pass that skips the messages that other plans have copied for the same target. It starts after the
// entries in which the earlier passes have left nothing for it.
func (p *Plan) addPass(all []Plan, w *Want, number uint64) {
	for _, other := range all {
		for _, pass := range other.Passes {
			known := func(own Pass) bool {
				return own.Target == pass.Target && own.UpTo == pass.UpTo && own.Filters.equal(pass.Filters)
			}
			if other.Source == w.Source && pass.Target == w.Target && pass.UpTo != edge.Latest && !slices.ContainsFunc(p.Passes, known) {
				pass.Number = 0
				p.Passes = append(p.Passes, pass)
			}
		}
	}
	after := edge.Latest
	for _, f := range w.Filters {
		covered := edge.Earliest
		for _, earlier := range p.Passes {
			if earlier.Filters.Covers(f) {
				covered = edge.Max(covered, earlier.UpTo)
			}
		}
		after = edge.Min(after, covered)
	}
	p.Passes = append(p.Passes, Pass{Number: number, Filters: w.Filters, Target: w.Target, After: after, UpTo: edge.Latest})
}

// Discard makes later passes skip the messages for one queue up to a position, if the last pass has ended before that.
func (p *Plan) Discard(high bool, upTo edge.Position) {
	last := p.Last()
	mark := Pass{Target: last.Target, UpTo: upTo}
	for _, f := range last.Filters {
		if f.High == high {
			mark.Filters = append(mark.Filters, f)
		}
	}
	known := func(pass Pass) bool { return pass.UpTo == upTo && pass.Filters.equal(mark.Filters) }
	if last.UpTo.Less(upTo) && !slices.ContainsFunc(p.Passes, known) {
		p.Passes = slices.Concat([]Pass{mark}, p.Passes)
	}
}

// Prune drops the passes before the one with the number current that no longer affect what is copied: their entries
// lie before start, or a later pass covers them.
func (p *Plan) Prune(current uint64, start edge.Position) {
	var kept []Pass
	for i, pass := range p.Passes {
		replaces := func(later Pass) bool {
			isFinished := later.Number < current
			return isFinished && later.Target == pass.Target && !later.UpTo.Less(pass.UpTo) && later.Filters.Covers(pass.Filters...)
		}
		obsolete := !start.Less(pass.UpTo) || slices.ContainsFunc(p.Passes[i+1:], replaces)
		if pass.Number >= current || !obsolete || i == len(p.Passes)-1 {
			kept = append(kept, pass)
		}
	}
	p.Passes = kept
}
