package history

// state is the part of a Recorder that is saved. Times are in Unix ms.
type state struct {
	boot    uint64 // the ID of the current boot; 0 if it is unknown
	offset  int64  // the wall clock minus the time since boot
	trusted bool   // whether the wall clock was trusted at the last sample
	stopped bool   // saved by a clean stop

	oldEnd     int64 // the last sample of earlier boots; 0 if there is none
	begin, end int64 // the first and the last sample of the current boot

	steps  [len(ranges)][]step // oldest first
	events []event             // Events are in the order of their first occurrence.
}

// stamps calls visit for the stamp of each record.
func (h *state) stamps(visit func(*stamp)) {
	for _, steps := range h.steps {
		for i := range steps {
			visit(&steps[i].stamp)
		}
	}

	for i := range h.events {
		visit(&h.events[i].stamp)
	}
}

// shift moves the records of the current boot by ms.
func (h *state) shift(ms int64) {
	h.offset = h.offset + ms
	h.begin = h.begin + ms
	h.end = h.end + ms
	h.stamps(func(s *stamp) {
		if !s.old {
			s.at += ms
		}
	})
}

// overlap returns by how many ms the earlier boots seem to end after the current one begins.
func (h *state) overlap() int64 {
	if h.oldEnd == 0 {
		return 0
	}

	return max(h.oldEnd-h.begin, 0)
}

// timeOf returns the time of a record on the current wall clock.
func (h *state) timeOf(s stamp) int64 {
	if s.old {
		return s.at - h.overlap()
	}

	return s.at
}

// endBoot fixes the times of the current boot's records. If they overlap those of earlier boots,
// the side with the less credible clock moves.
func (h *state) endBoot() {
	if !h.trusted {
		h.shift(h.overlap())
	}

	h.stamps(func(s *stamp) { *s = stamp{at: h.timeOf(*s), old: true} })
	h.oldEnd = h.end
}
