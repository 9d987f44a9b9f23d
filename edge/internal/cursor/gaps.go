package cursor

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"

	"wayside/edge"
)

// GapsProperty is the key under which a cursor stores its gaps in edge.CursorState.Properties.
const GapsProperty = "wayside.gaps"

// ReportedProperty is the key under which a cursor stores Cursor.Reported.
const ReportedProperty = "wayside.gaps.reported"

// maxGaps bounds a GapList. Beyond it, a new gap is merged into a neighbor, which then also
// covers the messages between them.
const maxGaps = 16

// GapList records the messages that a subscription dropped without delivering them, as ascending,
// disjoint ranges of message indexes. The zero value is empty.
type GapList []gap

type gap struct {
	edge.Gap
	// inFlightEnd is the exclusive end of the messages that the consumer held when the gap was
	// dropped. It may still forward them. There are none if inFlightEnd <= First.
	inFlightEnd uint64
	// reported is set once the consumer may have reported the gap, which must then not grow.
	reported bool
}

// Add records a gap. Messages that are already recorded keep their reason.
func (l *GapList) Add(g edge.Gap) { l.add(gap{Gap: g}) }

// AddInFlight is like Add for a subscription whose consumer has received the messages below the
// index delivered and has forwarded those below forwarded. Forwarded messages are not missing.
func (l *GapList) AddInFlight(dropped edge.Gap, delivered, forwarded uint64) {
	g := gap{Gap: dropped, inFlightEnd: min(max(delivered, dropped.First), dropped.Last+1)}
	g.trimBefore(min(forwarded, g.inFlightEnd))
	l.add(g)
}

func (l *GapList) add(g gap) {
	if g.First > g.Last {
		return
	}

	i := 0
	for ; i < len(*l) && (*l)[i].First <= g.Last; i++ {
		old := (*l)[i]
		if g.First <= old.Last { // g may drop what lay between merged gaps
			(*l)[i].forgetKept(min(g.Last, old.Last) + 1 - max(g.First, old.First))
		}

		if g.First < old.First {
			before := g
			before.trimFrom(old.First)
			n := len(*l)
			*l = l.insert(i, before)
			i += len(*l) - n
		}

		g.trimBefore(old.Last + 1)
		if g.First > g.Last {
			return
		}
	}

	*l = l.insert(i, g)
}

// insert puts g at index i, or merges it with a neighbor. A full list spares its first gap if it can, because the
// cloud may have that record already.
func (l GapList) insert(i int, g gap) GapList {
	switch {
	case i > 0 && l[i-1].canAbsorb(&g), i > 1 && len(l) >= maxGaps:
		l[i-1].absorb(&g)
	case len(l) >= maxGaps:
		g.Reason = l[i].Reason
		g.reported = l[i].reported
		g.absorb(&l[i])
		l[i] = g
	default:
		return slices.Insert(l, i, g)
	}

	return l
}

// absorb extends g to the end of a later gap. Only the first messages of a gap can be in flight, so those of next
// become unsure. So does everything before them, because a gap record can only mark its first messages as unsure.
func (g *gap) absorb(next *gap) {
	g.Kept += next.First - g.Last - 1 + next.Kept
	g.Last = next.Last
	g.Received = next.Received
	g.Bytes += next.Bytes
	if end := max(next.UnsureEnd, next.inFlightEnd); end > next.First {
		g.UnsureEnd = end
	}
}

// canAbsorb reports whether next continues g with no forwarded message between them.
func (g *gap) canAbsorb(next *gap) bool {
	return !g.reported && g.Reason == next.Reason && g.Last+1 == next.First && next.inFlightEnd <= next.First
}

// trimBefore removes the messages below index. The gap may become empty.
func (g *gap) trimBefore(index uint64) {
	if index > g.First {
		g.Bytes = g.bytesOf(g.Last + 1 - min(index, g.Last+1))
		g.forgetKept(index - g.First)
		g.First = index
	}
}

// trimFrom removes the messages from index on, which must lie inside the gap.
func (g *gap) trimFrom(index uint64) {
	g.Bytes = g.bytesOf(index - g.First)
	g.forgetKept(g.Last + 1 - index)
	g.Last = index - 1
	g.inFlightEnd = min(g.inFlightEnd, index)
	g.UnsureEnd = min(g.UnsureEnd, index)
}

// forgetKept assumes that n messages which leave the range, or are dropped, were among the kept ones. Their places are
// not recorded, and a loss must not be counted too low.
func (g *gap) forgetKept(n uint64) { g.Kept -= min(g.Kept, n) }

// bytesOf estimates the size of n of the gap's messages.
func (g *gap) bytesOf(n uint64) int64 {
	return int64(float64(g.Bytes) * float64(n) / float64(g.Last-g.First+1))
}

// MarkForwarded records that the consumer is done with all messages below the index next, so
// those that were in flight are not missing.
func (l *GapList) MarkForwarded(next uint64) {
	kept := (*l)[:0]
	for _, g := range *l {
		g.trimBefore(min(next, g.inFlightEnd))
		if g.First <= g.Last {
			kept = append(kept, g)
		}
	}

	*l = kept
}

// EndInFlight records that the consumer will not forward the messages from the index end on that were in flight.
func (l GapList) EndInFlight(end uint64) {
	for i := range l {
		l[i].inFlightEnd = min(l[i].inFlightEnd, end)
	}
}

// AbandonInFlight records that the consumer has disconnected. It is no longer known whether it
// forwarded the messages that were in flight.
func (l GapList) AbandonInFlight() {
	for i := range l {
		if g := &l[i]; g.inFlightEnd > g.First {
			g.UnsureEnd = max(g.UnsureEnd, g.inFlightEnd)
		}

		l[i].inFlightEnd = 0
	}
}

// SetUnsure records that, in the gaps that reach the index next, only the messages below end may have been forwarded.
func (l GapList) SetUnsure(next, end uint64) {
	for i := range l {
		if g := &l[i]; g.Last >= next {
			g.UnsureEnd = min(end, g.Last+1)
		}
	}
}

// Rewind removes the messages from the index next on, because they will be read again.
func (l *GapList) Rewind(next uint64) {
	gaps := *l
	i := 0
	for i < len(gaps) && gaps[i].Last < next {
		i++
	}

	if i < len(gaps) && gaps[i].First < next {
		gaps[i].trimFrom(next)
		i++
	}

	*l = gaps[:i]
}

// Report returns the gaps that have no messages in flight and stops them from growing.
func (l GapList) Report() (gaps []edge.Gap) {
	for i := range l {
		if l[i].inFlightEnd <= l[i].First {
			l[i].reported = true
			gaps = append(gaps, l[i].Gap)
		}
	}

	return gaps
}

// Remove deletes a gap that Report has returned.
func (l *GapList) Remove(g edge.Gap) {
	switch i := slices.IndexFunc(*l, func(old gap) bool { return old.First == g.First }); {
	case i < 0:
	case (*l)[i].Last > g.Last: // it has grown because the list was full
		old := &(*l)[i]
		kept := old.Kept - min(old.Kept, g.Kept) // unlike other trims, this one knows how many leave the range
		old.trimBefore(g.Last + 1)
		old.Kept = kept
	default:
		*l = slices.Delete(*l, i, i+1)
	}
}

// All returns a copy of all gaps.
func (l GapList) All() []edge.Gap {
	all := make([]edge.Gap, len(l))
	for i := range l {
		all[i] = l[i].Gap
	}

	return all
}

// Count adds the messages that are certainly missing to sums, by reason.
func (l GapList) Count(sums *[edge.NumDropReasons]int64) {
	for _, g := range l {
		g.trimBefore(g.inFlightEnd)
		sums[g.Reason] += g.Messages()
	}
}

// encodeInto returns props with the gaps added. It does not modify props.
func (l GapList) encodeInto(props map[string]string) map[string]string {
	if len(l) == 0 {
		return props
	}

	all := map[string]string{}
	maps.Copy(all, props)
	l = slices.Clone(l)
	l.AbandonInFlight()        // the consumer is gone when this state is loaded
	text, _ := json.Marshal(l) // numbers only, so it cannot fail
	all[GapsProperty] = string(text)

	return all
}

// Messages returns the number of messages that are certainly missing.
func (l GapList) Messages() (messages int64) {
	for _, g := range l {
		g.trimBefore(g.inFlightEnd)
		messages += g.Messages()
	}

	return messages
}

// encodeReported returns props with the number of reported messages added. It does not modify props.
func encodeReported(props map[string]string, reported int64) map[string]string {
	if reported == 0 {
		return props
	}

	all := map[string]string{}
	maps.Copy(all, props)
	all[ReportedProperty] = strconv.FormatInt(reported, 10)

	return all
}

// decodeReported is the inverse of encodeReported.
func decodeReported(props map[string]string) (map[string]string, int64) {
	text, ok := props[ReportedProperty]
	if !ok {
		return props, 0
	}

	reported, _ := strconv.ParseInt(text, 10, 64) // the store's checksums rule out corruption

	return without(props, ReportedProperty), reported
}

// without returns a copy of props that lacks key, or nil if that is empty.
func without(props map[string]string, key string) map[string]string {
	if len(props) == 1 {
		return nil
	}

	props = maps.Clone(props)
	delete(props, key)

	return props
}

// SavedLosses returns the messages that a saved cursor has ever lost, and the number of its unreported gaps.
func SavedLosses(state *edge.CursorState) (messages int64, unreported int) {
	_, reported := decodeReported(state.Properties)
	_, gaps := decodeGaps(state.Properties)
	return reported + gaps.Messages(), len(gaps)
}

// decodeGaps is the inverse of encodeInto. Any of the gaps may have been reported already.
func decodeGaps(props map[string]string) (map[string]string, GapList) {
	text, ok := props[GapsProperty]
	if !ok {
		return props, nil
	}

	var l GapList
	if json.Unmarshal([]byte(text), &l) != nil {
		l = nil // set by a client; the store's checksums rule out corruption
	}

	l = slices.DeleteFunc(l, func(g gap) bool {
		return g.Last < g.First || g.Reason < 0 || g.Reason >= edge.NumDropReasons
	})
	for i := range l {
		l[i].reported = true
	}

	return without(props, GapsProperty), l
}
