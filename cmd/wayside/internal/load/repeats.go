package load

import (
	"context"
	"maps"
	"slices"
)

// A discarded repeat can have another index than the row that it repeats, so the table lacks its index although nothing
// is lost. A commit that discards readings therefore saves how far it has read each of its queues. That is a row of
// load_positions without a source, with the lineage as its topic and the index as its entry.

const repeatsSubscription = "#repeats"

// selectReadUpTo selects the saved index of the lineage $1.
const selectReadUpTo = `SELECT entry FROM load_positions
	WHERE source = '' AND subscription = '` + repeatsSubscription + `' AND topic = $1`

// saveReadUpTo must run in the transaction that stores b.
func (c *connection) saveReadUpTo(ctx context.Context, b *batch) error {
	var changed []positionRecord
	for _, lineage := range slices.Sorted(maps.Keys(b.lastIndexes)) { // the order rules out a deadlock of two loaders
		changed = append(changed, positionRecord{Topic: lineage, Entry: b.lastIndexes[lineage]})
	}

	return c.putPositions(ctx, "", repeatsSubscription, changed)
}
