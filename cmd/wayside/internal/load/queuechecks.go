package load

import (
	"context"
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
// index shows that readings are missing. That gap covers the other queues too.
func (s *session) checkQueue(ctx context.Context, p *partition, m *message, row *readingRow) error {
	// A queue that the table lacks can be that of a later route, which need not begin at the index 0.
	mustBeginAtZero := len(p.queues.checked) == 0
	p.queues.add(*row.lineage)

	skips, err := s.db.skipsIndexes(ctx, row, mustBeginAtZero)
	if err != nil || !skips {
		return err
	}

	p.queues.end()
	first := &firstEntry{Position: m.entry.Position, time: max(row.time, m.publishTime)}

	return s.recordLoss(ctx, []*survey{{partition: p.name, saved: new(p.received.Position), first: first}})
}
