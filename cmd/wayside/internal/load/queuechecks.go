package load

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"wayside/edge"
)

// If the cloud can have deleted readings that the database lacks, the next reading of each queue shows that by its
// index. A gateway can stay silent for longer than the loader runs, so the checks are saved in load_positions, under
// the subscription with checksSuffix. The row "PARTITION#" has the position at which they have begun, or noPosition
// after their end. A row "PARTITION#LINEAGE" with the same position says that this queue has been checked since.

const (
	checksSuffix    = "#checks"
	checksSeparator = "#"

	// maxCheckedQueues bounds the memory of queueChecks. Pulsar remembers as many producers of a partition.
	maxCheckedQueues = 10_000
)

// queueChecks says which queues of a partition session.checkQueue has seen.
type queueChecks struct {
	since   edge.Position
	checked map[string]bool // by lineage; nil unless a loss is still possible
	unsaved []string        // the lineages for the next commit; "" stands for since itself

	completeUntil *int64 // at the first skip; finding it reads the whole table
}

func (q *queueChecks) needs(lineage string) bool { return q.checked != nil && !q.checked[lineage] }

// begin makes all queues unchecked.
func (q *queueChecks) begin(at edge.Position) {
	*q = queueChecks{since: at, checked: map[string]bool{}, unsaved: []string{""}}
}

func (q *queueChecks) end() { *q = queueChecks{since: noPosition.Position, unsaved: []string{""}} }

func (q *queueChecks) add(lineage string) {
	q.checked[lineage] = true
	q.unsaved = append(q.unsaved, lineage)
	if len(q.checked) >= maxCheckedQueues {
		q.end()
	}
}

// continueQueueChecks reads the checks that earlier sessions have begun.
func (s *session) continueQueueChecks(ctx context.Context) error {
	rows, err := s.db.positions(ctx, s.Source, s.Subscription+checksSuffix)
	if err != nil {
		return err
	}

	begun := map[string]*queueChecks{}
	for _, p := range s.parts {
		if since, ok := rows[p.name+checksSeparator]; ok && since != noPosition {
			p.queues = queueChecks{since: since.Position, checked: map[string]bool{}}
			begun[p.name] = &p.queues
		}
	}

	for name, at := range rows {
		i := strings.LastIndex(name, checksSeparator)
		q := begun[name[:max(i, 0)]]
		if lineage := name[i+1:]; q != nil && lineage != "" && at.Position == q.since {
			q.checked[lineage] = true
		}
	}

	return nil
}

// endQueueChecks ends the checks of the partitions whose loss has a gap, because they would list it again.
func (s *session) endQueueChecks(losses []*survey) {
	for _, p := range s.parts {
		hasGap := slices.ContainsFunc(losses, func(v *survey) bool { return v.partition == p.name })
		if hasGap && p.queues.checked != nil {
			p.queues.end()
		}
	}
}

// saveQueueChecks must run in the transaction that stores the checked readings.
func (c *connection) saveQueueChecks(ctx context.Context, source, subscription string, parts []*partition) error {
	var changed []positionRecord
	for _, p := range parts {
		at := p.queues.since
		for _, lineage := range p.queues.unsaved {
			name := p.name + checksSeparator + lineage
			changed = append(changed, positionRecord{Topic: name, Ledger: at.Ledger, Entry: at.Entry})
		}
	}

	return c.putPositions(ctx, source, subscription+checksSuffix, changed)
}

// checkQueue commits a gap if row is the first reading of its queue since the cloud can have deleted some, and its
// index shows that readings are missing. The checks go on, because a gap record can still explain that.
func (s *session) checkQueue(ctx context.Context, p *partition, m *message, row *readingRow) error {
	order := len(p.queues.checked)

	// A queue that the table lacks can be that of a later route, which need not begin at the index 0.
	found, err := s.db.findSkip(ctx, row, order == 0)
	if err != nil {
		return err
	}

	if found != nil {
		found.Checks = fmt.Sprint(p.name, " ", p.queues.since.Ledger, ":", p.queues.since.Entry)
		found.Order = order
		if err := s.recordSkip(ctx, p, found, m.entry.Position.Ledger, max(row.time, m.publishTime)); err != nil {
			return err
		}
	}

	p.queues.add(*row.lineage)

	return nil
}

// recordSkip commits the gap for a skip that ends in a ledger, at the time until.
func (s *session) recordSkip(ctx context.Context, p *partition, found *skip, ledger, until int64) error {
	if p.queues.completeUntil == nil {
		complete, err := s.db.completeUntil(ctx)
		if err != nil {
			return err
		}

		p.queues.completeUntil = &complete
	}

	since := *p.queues.completeUntil
	if since > until {
		since = 0
	}

	var b batch
	b.addGap(skipGap(s.Topic.String(), since, until, map[string]int64{p.name: ledger}, found))
	if _, err := s.db.store(ctx, &b, s.Source, s.Subscription, nil); err != nil {
		return err
	}

	s.Log.Error("the database lacks readings that the cloud has deleted or a gateway has dropped; "+
		"wayside load --missing lists the span", "lineage", found.Lineage, "first", found.First, "last", found.Last)

	return nil
}
