package load

import (
	"context"
	"slices"
	"time"

	"wayside/edge"
	"wayside/uplink/cloud"
)

// survey has the facts from which a session decides where a partition continues, and whether entries are lost.
type survey struct {
	partition      string
	acknowledged   edge.Position
	saved          *edge.Position // nil if the database has no position that belongs to this history of the partition
	tableIsEmpty   bool
	hasDeleted     bool        // the cloud says so itself
	mayHaveDeleted bool        // the partition has readings, and the cloud does not deny it
	first          *firstEntry // nil if the cloud retains no entry
}

// evidence has the facts that concern all partitions.
type evidence struct {
	isCopy      bool // the database was restored from a dump
	isBehind    bool // a subscription has acknowledged an entry that the database lacks
	reachesBack bool // the cloud retains an entry that is as old as the database
}

// firstEntry describes the first entry that the cloud retains, by its first message.
type firstEntry struct {
	edge.Position
	time        int64 // the later of its event time and its publish time, in Unix ms
	hasIndex    bool  // it comes from a gateway
	beginsQueue bool  // its index is 0
	isStored    bool  // the table has it
	follows     bool  // the table has the gateway's previous index
}

// isBehind reports whether the subscription has certainly acknowledged an entry after the saved position. A later
// position alone does not prove that: the cloud also moves a subscription when it deletes a ledger.
func (v *survey) isBehind() bool {
	return v.saved != nil && (v.acknowledged.Entry >= 0 || v.retainsAcknowledged())
}

func (v *survey) retainsAcknowledged() bool {
	return v.first != nil && !v.acknowledged.Less(v.first.Position)
}

// hasLoss reports whether entries that the database lacks can be gone. The cloud leaves no trace of what it has
// deleted, so a quiet partition counts as a loss only if the database is known to be restored.
func (v *survey) hasLoss(e evidence) bool {
	if v.tableIsEmpty && v.saved == nil && v.hasDeleted {
		return true
	}

	isRestored := e.isCopy || e.isBehind

	// The cloud replaces an empty ledger at each start, so only a saved entry says where the database has stopped.
	stoppedAtEntry := v.saved != nil && v.saved.Entry >= 0

	first := v.first
	if first == nil {
		lacksAcknowledged := v.acknowledged.Entry >= 0 && (v.saved != nil || v.tableIsEmpty)
		isOlderThanRetention := v.saved != nil && e.isCopy && !e.reachesBack

		return lacksAcknowledged || isOlderThanRetention || (stoppedAtEntry && isRestored)
	}

	// Without a sign of a restore, the check of the queue judges the index, because a gap record can still explain it.
	isCheckedLater := !isRestored && v.clearsOnlyOneQueue()
	skipsIndexes := first.hasIndex && !first.beginsQueue && !first.follows && !isCheckedLater

	switch {
	case first.isStored:
		return false
	case stoppedAtEntry:
		return v.saved.Next().Less(first.Position) && (isRestored || skipsIndexes)
	case first.hasIndex:
		return skipsIndexes
	}

	return v.retainsAcknowledged() && (v.saved == nil || first.Entry > 0)
}

// needsLaterCheck reports whether only the next reading can show a loss, by its index. An empty database then looks
// like a first run, and an old one like a quiet time.
func (v *survey) needsLaterCheck() bool {
	return v.first == nil && v.mayHaveDeleted && v.acknowledged.Entry < 0 && (v.saved != nil || v.tableIsEmpty)
}

// clearsOnlyOneQueue reports whether a result without a loss rests on the first entry alone. That says nothing about
// the queues of other gateways.
func (v *survey) clearsOnlyOneQueue() bool {
	return v.first != nil && !v.first.isStored && v.mayHaveDeleted && v.saved != nil && !v.isBehind()
}

// plan says how a session resumes.
type plan struct {
	evidence
	surveys []*survey
	moves   map[*partition]edge.Position
}

// resume moves back each subscription that is ahead of the database, and records what can no longer be loaded.
func (s *session) resume(ctx context.Context) error {
	positions, err := s.db.positions(ctx, s.Source, s.Subscription)
	if err != nil {
		return err
	}

	if err := s.continueQueueChecks(ctx); err != nil {
		return err
	}

	plan := plan{moves: map[*partition]edge.Position{}}
	if plan.isCopy, err = s.db.isCopy(ctx, s.Source, s.Subscription); err != nil {
		return err
	}

	for _, p := range s.parts {
		p.saved = noPosition
		if saved, ok := positions[p.name]; ok {
			p.saved = saved
		}

		if err := s.examine(ctx, p, &plan); err != nil {
			return err
		}
	}

	// The other steps destroy the evidence, so the gap is committed first.
	var losses []*survey
	cleared := map[string]*survey{}
	for _, v := range plan.surveys {
		if v.hasLoss(plan.evidence) {
			losses = append(losses, v)
		} else {
			cleared[v.partition] = v
		}
	}

	if err := s.recordLoss(ctx, losses); err != nil {
		return err
	}

	s.endQueueChecks(losses)

	if err := s.db.adopt(ctx, s.Source, s.Subscription); err != nil {
		return err
	}

	return s.move(plan.moves, cleared)
}

// examine adds a partition to the plan.
func (s *session) examine(ctx context.Context, p *partition, plan *plan) error {
	if p.saved.Position == p.bounds.Acknowledged {
		plan.reachesBack = plan.reachesBack || p.saved.Entry >= 0
		return nil
	}

	isRetained, err := s.retainsSaved(ctx, p)
	if err != nil {
		return err
	}

	if isRetained {
		plan.reachesBack = true
		next, err := s.firstSkipped(ctx, p)
		if next != nil {
			plan.moves[p] = next.Position
			plan.isBehind = true
		}

		return err
	}

	v, err := s.survey(ctx, p)
	if err != nil {
		return err
	}

	// Another client can have acknowledged single entries, which only a move makes the cloud deliver again.
	if v.first != nil && (v.saved == nil || v.retainsAcknowledged()) {
		plan.moves[p] = v.first.Position
	}

	// A dump that is newer than a restored hub has no position there, but it has the hub's first reading.
	hasFirstReading := v.first != nil && v.first.hasIndex && v.first.isStored
	plan.reachesBack = plan.reachesBack || hasFirstReading
	plan.isBehind = plan.isBehind || v.isBehind()
	plan.surveys = append(plan.surveys, v)

	return nil
}

// move moves subscriptions back, and sets the positions that the next commit saves. cleared has the surveys that
// have found no loss, by partition.
func (s *session) move(moves map[*partition]edge.Position, cleared map[string]*survey) error {
	hasLogged := false
	for _, p := range s.parts {
		if to, ok := moves[p]; ok {
			if !hasLogged && !p.bounds.Acknowledged.Less(to) {
				s.Log.Info("the database is behind its subscription; loading again what the cloud retains")
				hasLogged = true
			}

			if err := p.consumer.MoveTo(to); err != nil {
				return p.wrap(err)
			}

			if err := s.subscribe(p, nil); err != nil {
				return err
			}
		}
	}

	for _, p := range s.parts {
		v := cleared[p.name]
		p.restartAt(p.saved)
		if v != nil && v.needsLaterCheck() {
			p.restartAt(position{p.bounds.Acknowledged, uncheckedMark})
		} else if p.saved.Position != p.bounds.Acknowledged {
			p.restartAt(position{Position: p.bounds.Acknowledged})
		}

		if p.received.isUnchecked() || (v != nil && v.clearsOnlyOneQueue()) {
			p.queues.begin(p.received.Position)
		}
	}

	return nil
}

// retainsSaved reports whether the cloud has all entries after the saved position. If that has a checksum, the cloud
// must have the very entry.
func (s *session) retainsSaved(ctx context.Context, p *partition) (bool, error) {
	hasChecksum := p.saved.checksum != 0 && !p.saved.isUnchecked()

	switch {
	case p.saved == noPosition:
		return false, nil
	case !hasChecksum && p.bounds.Acknowledged.Less(p.saved.Position):
		return false, nil // It can be from before a hub's restore.
	case !hasChecksum:
		first, err := s.firstEntry(ctx, p, cloud.NoEntry)
		return first != nil && !p.saved.Next().Less(first.Position), err
	}

	entry, err := s.firstEntry(ctx, p, p.saved.Position)

	return entry != nil && positionOf(entry) == p.saved, err
}

// firstSkipped returns the entry after the saved position if the subscription has acknowledged it, and otherwise nil.
func (s *session) firstSkipped(ctx context.Context, p *partition) (*cloud.Entry, error) {
	if !p.saved.Less(p.bounds.Acknowledged) {
		return nil, nil
	}

	next, err := s.firstEntry(ctx, p, p.saved.Next())
	if err != nil || next == nil || p.bounds.Acknowledged.Less(next.Position) {
		return nil, err
	}

	return next, nil
}

func (s *session) firstEntry(ctx context.Context, p *partition, from edge.Position) (*cloud.Entry, error) {
	if p.bounds.Last.Entry < 0 && p.bounds.Last.Ledger < 0 {
		return nil, nil
	}

	options := cloud.ConsumerOptions{Partition: p.name, Subscription: s.Subscription, From: from}
	entry, err := s.dialer.FirstEntry(ctx, options, s.rows.limit)

	return entry, p.wrap(err)
}

// survey examines a partition whose saved position names no entry of the cloud.
func (s *session) survey(ctx context.Context, p *partition) (*survey, error) {
	v := &survey{partition: p.name, acknowledged: p.bounds.Acknowledged}
	if p.saved != noPosition && p.saved.Less(v.acknowledged) {
		v.saved = new(p.saved.Position)
	}

	entry, err := s.firstEntry(ctx, p, cloud.NoEntry)
	if err != nil {
		return nil, err
	}

	if s.HasDeleted != nil && !p.hasGapRecords {
		if v.hasDeleted, err = s.HasDeleted(ctx, p.name); err != nil {
			return nil, p.wrap(err)
		}
	}

	v.mayHaveDeleted = !p.hasGapRecords && (s.HasDeleted == nil || v.hasDeleted)
	if v.tableIsEmpty, err = s.db.isEmpty(ctx); err != nil || entry == nil {
		return v, err
	}

	if v.saved != nil && !v.saved.Less(entry.Position) { // Another entry has the position, as after a hub's restore.
		v.saved = nil
	}

	v.first = &firstEntry{Position: entry.Position, time: time.Now().UnixMilli()}

	rows := rowBuilder{limit: s.rows.limit}
	defer rows.unpacker.Close()

	isReading := false
	messages, _ := rows.messagesOf(p.name, entry) // A chunk or an unreadable entry has none.
	for m := range messages {
		row := readingOf(m)
		v.first.time = max(row.time, m.publishTime)
		isReading = !p.hasGapRecords
		if isReading {
			v.first.hasIndex = row.lineage != nil
			v.first.beginsQueue = v.first.hasIndex && row.index == 0
			v.first.isStored, v.first.follows, err = s.db.find(ctx, &row)
		}

		break
	}

	// Only a reading can be looked up. For other entries, only a saved position can show that earlier ones are gone.
	v.first.isStored = v.first.isStored || (!isReading && v.saved == nil)

	return v, err
}

// recordLoss commits one row in gaps for the partitions that have lost entries.
func (s *session) recordLoss(ctx context.Context, losses []*survey) error {
	if len(losses) == 0 {
		return nil
	}

	var until int64
	ledgers := map[string]int64{}
	for _, v := range losses {
		if v.first == nil {
			until = max(until, time.Now().UnixMilli())
			ledgers[v.partition] = v.acknowledged.Ledger
		} else {
			until = max(until, v.first.time)
			ledgers[v.partition] = v.first.Ledger
		}
	}

	since, err := s.db.completeUntil(ctx)
	if err != nil {
		return err
	}

	// Without a position, the newest rows say nothing about the older ones.
	if since > until || slices.ContainsFunc(losses, func(v *survey) bool { return v.saved == nil }) {
		since = 0
	}

	var b batch
	b.addGap(unretainedGap(s.Topic.String(), since, until, ledgers))
	if _, err := s.db.store(ctx, &b, s.Source, s.Subscription, nil); err != nil {
		return err
	}

	s.Log.Error("the cloud has deleted messages that the database lacks; wayside load --missing lists the span")

	return nil
}
