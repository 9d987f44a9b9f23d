package mqtt

import (
	"cmp"
	"slices"
	"sort"

	"wayside/edge/async"
	"wayside/edge/frontend/mqtt/internal/seqlist"
)

// milestone relates an index in the log to queueSpace.offset.
type milestone struct{ index, offset int64 }

// move is the part of a compaction step that belongs to one audience.
type move struct {
	audience *audience
	entries  []seqlist.Entry
	stored   int  // leading entries whose At is the new one
	last     bool // this is the last move of its step
}

// milestoneOf returns the last milestone that is not after an index.
func (sp *queueSpace) milestoneOf(index int64) int {
	return max(sort.Search(len(sp.milestones), func(i int) bool { return sp.milestones[i].index > index })-1, 0)
}

// noteStoredLocked accounts for a new entry of the log.
func (qs *queueSet) noteStoredLocked(size int64) {
	sp := &qs.space
	sp.offset += size
	if sp.offset-sp.milestones[len(sp.milestones)-1].offset >= max(sp.threshold()/4, sp.live/1024) {
		sp.milestones = append(sp.milestones, milestone{qs.end, sp.offset})
	}
	sp.appended += size
	if sp.appended > min(sp.limit/16, 4<<20) {
		async.Signal(qs.srv.maintenanceDue)
	}
}

// lowestLocked returns the audiences of the shared log in the order of their first entries in it, and the
// size of their messages. Each one's covered is the index of that entry.
func (qs *queueSet) lowestLocked() (audiences []*audience, live int64) {
	for _, a := range qs.audiences {
		if a.total().Count > 0 {
			_, a.covered = a.messages.Lowest()
			a.visit, audiences, live = 0, append(audiences, a), live+a.total().Size
		}
	}
	slices.SortFunc(audiences, func(a, b *audience) int { return cmp.Compare(a.covered, b.covered) })
	return audiences, live
}

// planLocked selects the messages of a compaction step, and returns them with their indexes. A moved message
// takes space twice until the start of the log has passed it, so the step stays within half of maxDead from there.
func (qs *queueSet) planLocked() (moves []*move, indexes []int64) {
	sp, budget := &qs.space, qs.stepBytes()
	audiences, _ := qs.lowestLocked()
	if len(audiences) == 0 {
		return nil, nil
	}
	near, end := sp.milestones[sp.milestoneOf(audiences[0].covered):], qs.end
	if i := slices.IndexFunc(near, func(m milestone) bool { return m.offset-near[0].offset > sp.maxDead/2 }); i > 0 {
		end = near[i].index
	}
	for i, a := range audiences {
		// An audience gets a part of the step, and takes its later messages along so that they form one chunk.
		mv, share := &move{audience: a}, budget/int64(min(len(audiences)-i, 4))
		seq, _ := a.messages.Lowest()
		for e := range a.messages.From(seq) {
			if e.Seq >= qs.durableSeq || e.At >= end || share <= 0 {
				break
			}
			mv.entries, indexes = append(mv.entries, e), append(indexes, e.At)
			share, budget = share-e.Size-copyBytes, budget-e.Size-copyBytes
		}
		if len(mv.entries) > 0 {
			moves = append(moves, mv)
		}
		if budget <= 0 {
			break
		}
	}
	return moves, indexes
}

// loadLocked does one step of a compaction: it appends copies of the live messages at the start of the log.
func (qs *queueSet) loadLocked() bool {
	s := qs.srv
	moves, indexes := qs.planLocked()
	s.mu.Unlock()
	entries, err := readEntries(qs.log, indexes, int(s.broker.Memory().Limit()/32))
	s.mu.Lock()
	if err != nil {
		s.logLimiter.Warn("", "failed to read an MQTT queue; retrying", "err", err)
		return false
	}
	qs.space.compacting = len(entries) > 0
	for _, mv := range moves {
		mv.entries = mv.entries[:min(len(mv.entries), len(entries))]
		for _, old := range mv.entries {
			data := []byte{0xff} // not a message, so that its readers count the damage
			if e := popFront(&entries); holdsCopy(e, old.Seq) {
				data = e.Data
			}
			qs.enqueueLocked(&queuedCopy{move: mv, entry: newCopyEntry(copyUnlisted, old.Seq, nil, data)})
		}
		mv.last = len(entries) == 0
	}
	return true
}

// movedLocked records the new index of the next message of a move.
func (qs *queueSet) movedLocked(mv *move, at int64) {
	mv.entries[mv.stored].At = at
	mv.stored++
	if mv.stored < len(mv.entries) {
		return
	}
	mv.audience.messages.Move(mv.entries)
	qs.space.moves++
	if mv.last {
		qs.space.compacting = false
		async.Signal(qs.srv.maintenanceDue)
	}
}
