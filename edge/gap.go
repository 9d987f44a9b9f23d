package edge

import (
	"encoding/json"
	"maps"
	"slices"
)

// Gap is a range of messages that a reserved subscription will never bring where they
// were to go. It stands in the cursor from the commit that drops them until its holder has
// told of it.
type Gap struct {
	First uint64     `json:"f"` // topic-wide indexes of messages, both included
	Last  uint64     `json:"l"`
	Bytes int64      `json:"b"` // about, as stored
	Why   DropReason `json:"w"`
	// Unsure is behind those that may have been brought all the same: their consumer had them when it
	// went. Up to First there are none.
	Unsure uint64 `json:"u,omitempty"`

	// Held is behind those that the consumer had when the others were dropped: it may bring
	// them yet. Up to First there are none.
	Held uint64 `json:"-"`
	// told is set once somebody may have told of it: then it does not grow any more.
	told bool
}

// Messages is how many are missing.
func (g *Gap) Messages() int64 { return int64(g.Last - g.First + 1) }

// DropReason is why messages are dropped.
type DropReason int

// The reasons.
const (
	DropFull       DropReason = iota // the oldest gave way to new ones
	DropAge                          // they became too old
	DropSkip                         // somebody has let them be skipped or expire
	DropSeek                         // somebody has moved the subscription
	DropDamage                       // they cannot be read any more
	DropDeleted                      // somebody has deleted the topic
	NumDropReasons                   // how many reasons there are
)

// String is the reason's name in stats and for whoever is told.
func (l DropReason) String() string {
	return [...]string{"full", "expired", "skipped", "moved", "damaged", "deleted"}[l]
}

// maxGaps bounds what a cursor keeps: beyond it the last gap grows over what lies between.
const maxGaps = 16

// GapsProperty is where gaps are among the properties of a cursor's state.
const GapsProperty = "wayside.gaps"

// Gaps are ascending and apart from each other.
type Gaps []Gap

// Add notes one. What is noted already stays as it is.
func (l Gaps) Add(g Gap) Gaps {
	i := 0
	for ; i < len(l) && l[i].First <= g.Last; i++ {
		old := &l[i]
		next := old.Last + 1
		if g.First < old.First {
			before := g
			before.end(old.First)
			n := len(l)
			l = l.insert(i, before)
			i += len(l) - n
		}
		if g.Cut(next); g.First > g.Last {
			return l
		}
	}
	return l.insert(i, g)
}

// insert puts one between two others, or joins it with one of them.
func (l Gaps) insert(i int, g Gap) Gaps {
	switch {
	case i > 0 && (l[i-1].follows(&g) || len(l) >= maxGaps):
		l[i-1].Last = g.Last
		l[i-1].Bytes += g.Bytes
	case len(l) >= maxGaps:
		l[0].First = g.First
		l[0].Bytes += g.Bytes
	default:
		return slices.Insert(l, i, g)
	}
	return l
}

// follows reports whether the next gap is a part of g: nothing was brought between them.
func (g *Gap) follows(next *Gap) bool {
	return !g.told && g.Why == next.Why && g.Last+1 == next.First && next.Held <= next.First
}

// Cut leaves only what is missing from an index on, if some was.
func (g *Gap) Cut(first uint64) {
	if first > g.First {
		g.Bytes = g.part(g.Last + 1 - min(first, g.Last+1))
		g.First = first
	}
}

// end leaves only what is missing before an index, which lies within.
func (g *Gap) end(behind uint64) {
	g.Bytes = g.part(behind - g.First)
	g.Last, g.Held, g.Unsure = behind-1, min(g.Held, behind), min(g.Unsure, behind)
}

// part is about the bytes of so many of its messages.
func (g *Gap) part(messages uint64) int64 {
	return int64(float64(g.Bytes) * float64(messages) / float64(g.Messages()))
}

// Brought is told that the consumer is done with everything below an index: what it had of
// a gap is not missing.
func (l Gaps) Brought(next uint64) Gaps {
	kept := l[:0]
	for _, g := range l {
		g.Cut(min(next, g.Held))
		if g.First <= g.Last {
			kept = append(kept, g)
		}
	}
	return kept
}

// Lost is told that the consumer has gone, with all that it had.
func (l Gaps) Lost() {
	for i := range l {
		if g := &l[i]; g.Held > g.First {
			g.Unsure = max(g.Unsure, g.Held)
		}
		l[i].Held = 0
	}
}

// Back is told that everything from an index on is read again.
func (l Gaps) Back(next uint64) Gaps {
	i := 0
	for i < len(l) && l[i].Last < next {
		i++
	}
	if i < len(l) && l[i].First < next {
		l[i].end(next)
		i++
	}
	return l[:i]
}

// Ready are those of which it is known what is missing.
func (l Gaps) Ready() (list []Gap) {
	for i := range l {
		if l[i].Held <= l[i].First {
			l[i].told = true
			list = append(list, l[i])
		}
	}
	return list
}

// Count adds up what is known to be missing, by reason.
func (l Gaps) Count(sums *[NumDropReasons]int64) {
	for i := range l {
		sums[l[i].Why] += int64(l[i].Last + 1 - max(l[i].First, l[i].Held))
	}
}

// Settle drops one that somebody has told of.
func (l Gaps) Settle(g *Gap) Gaps {
	i := slices.IndexFunc(l, func(old Gap) bool { return old.First == g.First })
	switch {
	case i < 0:
		return l
	case l[i].Last > g.Last: // there was no room for more of them
		l[i].Cut(g.Last + 1)
		return l
	}
	return slices.Delete(l, i, i+1)
}

// Within puts gaps into the properties of a state.
func (l Gaps) Within(props map[string]string) map[string]string {
	if len(l) == 0 {
		return props
	}
	all := map[string]string{}
	maps.Copy(all, props)
	l = slices.Clone(l)
	l.Lost()                   // for whoever reads this the consumer has gone
	text, _ := json.Marshal(l) // numbers alone: it cannot fail
	all[GapsProperty] = string(text)
	return all
}

// GapsWithin takes them out again. Who held messages when the state was saved has gone,
// and may have told of any.
func GapsWithin(props map[string]string) (map[string]string, Gaps) {
	text, ok := props[GapsProperty]
	if !ok {
		return props, nil
	}
	var l Gaps
	if json.Unmarshal([]byte(text), &l) != nil {
		l = nil // set by a client: the store has checksums
	}
	l = slices.DeleteFunc(l, func(g Gap) bool { return g.Last < g.First || g.Why < 0 || g.Why >= NumDropReasons })
	for i := range l {
		l[i].told = true
	}
	props = maps.Clone(props)
	delete(props, GapsProperty)
	if len(props) == 0 {
		props = nil
	}
	return props, l
}
