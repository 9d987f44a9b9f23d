package edge

// SpaceLimit limits data that gives up its oldest part to stay within the disk space. It follows the space
// upward at once, but never falls below what is already stored. A disk that another program fills thus
// stops the growth of the data, and deletes none of it. The zero value is ready to use. It is not safe
// for concurrent use.
type SpaceLimit struct {
	limit int64 // the last result of Update, or 0
	kept  int64 // the size that the data may keep however little space there is
}

// Update returns the limit for data that takes size bytes, if the disk has space for room bytes of it.
// The caller must drop what exceeds the limit, and no more.
func (l *SpaceLimit) Update(size, room int64) int64 {
	allowed := size
	if l.limit > 0 {
		allowed = min(size, l.limit)
	}
	// Consumption lowers the limit. The eighth keeps messages in transit, and the rounding of a drop
	// to whole messages, from lowering it step by step.
	l.kept = min(max(l.kept, allowed), size+size/8)
	l.limit = max(room, l.kept, 1)
	return l.limit
}
