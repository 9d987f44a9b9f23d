package load

import (
	"cmp"
	"context"
	"fmt"
	"slices"
)

// A reading and the gap record that explains the indexes before it have no common order, and the record can arrive in
// a later run, or never. So the loader commits a gap for each queue that skips indexes, and the readers of the table
// decide which of these gaps stands for a loss in the cloud.

// skip names the indexes that a queue check has found missing.
type skip struct {
	Lineage string `json:"lineage"`
	First   int64  `json:"first"`
	Last    int64  `json:"last"`
	// Checks is the same for all skips that one loss in the cloud can have caused, and Order sorts these.
	Checks string `json:"checks"`
	Order  int    `json:"order"`
}

// findSkip returns the indexes that are missing just before a reading, or nil if there are none or gap records explain
// them. Unless mustBeginAtZero is set, that needs an earlier reading of its queue.
func (c *connection) findSkip(ctx context.Context, row *readingRow, mustBeginAtZero bool) (*skip, error) {
	rows, err := c.query(ctx, `SELECT previous + 1 FROM (
		  SELECT greatest(max(idx), (`+selectReadUpTo+`), CASE WHEN $3 THEN -1 END) AS previous
		  FROM readings WHERE lineage = $1 AND idx <= $2
		) AS queue WHERE previous < $2 - 1`,
		row.lineage, row.index, mustBeginAtZero)
	if err != nil || len(rows) == 0 {
		return nil, err
	}

	found := &skip{Lineage: *row.lineage, First: integer(rows[0][0]), Last: row.index - 1}
	if isExplained, err := c.explains(ctx, found); err != nil || isExplained {
		return nil, err
	}

	return found, nil
}

// explains reports whether gap records cover all indexes of s. An uncovered span would begin with s or after a record.
func (c *connection) explains(ctx context.Context, s *skip) (bool, error) {
	rows, err := c.query(ctx, `SELECT 1 FROM (
		  SELECT $2::bigint AS idx UNION SELECT last + 1 FROM gaps WHERE lineage = $1 AND last >= $2 AND last < $3
		) AS starts WHERE NOT EXISTS (SELECT FROM gaps WHERE lineage = $1 AND idx BETWEEN first AND last) LIMIT 1`,
		storable(s.Lineage), s.First, s.Last)

	return len(rows) == 0, err
}

// skipGap returns the row for a skip. Its ID is the same if the reading is checked again.
func skipGap(topic string, since, until int64, ledgers map[string]int64, s *skip) gapRow {
	record := spanRecord{Reason: reasonUnretained, Topic: topic, Ledgers: ledgers, Skip: s}
	return record.row(fmt.Sprint(s.Checks, " ", s.Lineage, ":", s.First, "-", s.Last), since, until)
}

// reconcileSkips keeps, of the skips that one loss can have caused, only the first that no gap records explain. That
// gap covers the other queues too.
func (c *connection) reconcileSkips(ctx context.Context, gaps []Gap) ([]Gap, error) {
	var skips []*skip
	for _, g := range gaps {
		if g.skip != nil {
			skips = append(skips, g.skip)
		}
	}

	slices.SortStableFunc(skips, func(a, b *skip) int { return cmp.Compare(a.Order, b.Order) })

	kept := map[string]*skip{}
	for _, s := range skips {
		if kept[s.Checks] != nil {
			continue
		}

		isExplained, err := c.explains(ctx, s)
		if err != nil {
			return nil, err
		}

		if !isExplained {
			kept[s.Checks] = s
		}
	}

	return slices.DeleteFunc(gaps, func(g Gap) bool { return g.skip != nil && kept[g.skip.Checks] != g.skip }), nil
}
