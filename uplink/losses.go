package uplink

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/topic"
	"wayside/uplink/internal/binding"
)

// lossLedger counts the messages that will never reach the cloud. Each cursor saves its own total, in the commit that
// drops the messages. The ledger follows those totals, whether or not a route still uses the cursor. It is safe for
// concurrent use.
type lossLedger struct {
	broker *broker.Broker // load sets it

	mu       sync.Mutex
	cursors  map[edge.TopicName]map[string]cursorLosses // by subscription; only those that have lost messages
	orphaned int64                                      // the messages in broker.OrphanedGaps
	letters  int64                                      // the last result of broker.OrphanedDeadLetters
	counted  int64                                      // the growth of the totals since the start
	causes   [edge.NumDropReasons]bool                  // of the losses that this process has seen
}

// cursorLosses are the fields of topic.SubscriptionTotals that a cursor saves.
type cursorLosses struct {
	lost int64
	gaps int
}

// load reads the saved totals. It blocks on the store, and must precede all other calls.
func (l *lossLedger) load(ctx context.Context, b *broker.Broker, log *slog.Logger) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.broker = b
	l.cursors = map[edge.TopicName]map[string]cursorLosses{}
	l.letters = b.OrphanedDeadLetters()
	l.readOrphansLocked()

	for _, summary := range b.SummariesWithQueues() {
		if summary.Subscriptions == 0 {
			continue
		}

		cursors, err := b.SystemCursors(ctx, summary.Name, "")
		if err != nil {
			log.Warn("failed to read the gaps of a topic", "topic", summary.Name.String(), "err", err)
		}

		for name, state := range cursors {
			lost, gaps := topic.SavedLosses(&state)
			if _, ok := lossOwner(name); ok && lost > 0 {
				l.setLocked(summary.Name, name, cursorLosses{lost: lost, gaps: gaps})
			}
		}
	}
}

func (l *lossLedger) setLocked(name edge.TopicName, subscription string, losses cursorLosses) {
	if l.cursors[name] == nil {
		l.cursors[name] = map[string]cursorLosses{}
	}

	l.cursors[name][subscription] = losses
}

// update reads the current totals, and returns the messages that were lost since the start, and why. It loads no topic,
// but may read from the store.
func (l *lossLedger) update() (messages int64, causes []string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.broker == nil {
		return 0, nil
	}

	for _, name := range binding.Topics(l.broker) {
		l.updateTopicLocked(name)
	}

	maps.DeleteFunc(l.cursors, func(name edge.TopicName, _ map[string]cursorLosses) bool {
		return !l.broker.Exists(name)
	})

	letters := l.broker.OrphanedDeadLetters()
	l.counted += letters - l.letters
	l.letters = letters
	l.readOrphansLocked()

	for cause, seen := range l.causes {
		if seen {
			causes = append(causes, edge.DropReason(cause).String())
		}
	}

	return l.counted, causes
}

// updateTopic counts the latest losses of a topic. It must be called before the topic or one of its cursors is
// forgotten.
func (l *lossLedger) updateTopic(name edge.TopicName) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.broker != nil {
		l.updateTopicLocked(name)
	}
}

func (l *lossLedger) updateTopicLocked(name edge.TopicName) {
	before := l.cursors[name]
	if l.broker.Loaded(name) != nil { // the totals of any other topic lack the cursors that have not changed
		delete(l.cursors, name)
	}

	for _, sub := range l.broker.Totals(name).Subscriptions {
		if _, ok := lossOwner(sub.Name); !ok || (sub.Lost == 0 && sub.Gaps == 0) {
			continue
		}

		l.counted += max(sub.Lost-before[sub.Name].lost, 0) // a total falls if its cursor is moved back
		l.setLocked(name, sub.Name, cursorLosses{lost: sub.Lost, gaps: sub.Gaps})

		for cause, n := range sub.Missing {
			l.causes[cause] = l.causes[cause] || n > 0
		}
	}
}

func (l *lossLedger) readOrphansLocked() {
	all, err := l.broker.OrphanedGaps()
	if err != nil {
		return // the gap reporter logs it
	}

	l.orphaned = 0
	for i := range all {
		for _, g := range all[i].Gaps {
			l.orphaned += g.Messages()
			if g.Reason >= 0 && g.Reason < edge.NumDropReasons {
				l.causes[g.Reason] = true
			}
		}
	}
}

// totalLocked returns the sum that load would find.
func (l *lossLedger) totalLocked() int64 {
	total := l.orphaned
	for _, cursors := range l.cursors {
		for _, c := range cursors {
			total += c.lost
		}
	}

	return total
}

// withGaps returns the cursors of routes that had unreported gaps at the last update.
func (l *lossLedger) withGaps() map[topicCursorKey]bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	all := map[topicCursorKey]bool{}
	for name, cursors := range l.cursors {
		for subscription, c := range cursors {
			if id, ok := binding.ID(subscription); ok && c.gaps > 0 {
				all[topicCursorKey{cursor: id, topic: name}] = true
			}
		}
	}

	return all
}

// gapsOf returns the number of unreported gaps that a subscription had at the last update.
func (l *lossLedger) gapsOf(name edge.TopicName, subscription string) int {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.cursors[name][subscription].gaps
}

// LossOffset returns what must be added to the count of uplink_messages_lost, which begins at the start, to get the
// total that is saved with the cursors. New losses do not change it. It falls when a cursor is deleted.
func (u *Uplink) LossOffset() int64 {
	l := &u.losses
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.totalLocked() - l.counted
}

// CountLossesAbove makes uplink_messages_lost include the losses that an earlier process has saved with the cursors,
// but has not counted. total is the last sum of that count and LossOffset. Call it once, after Start.
func (u *Uplink) CountLossesAbove(total int64) {
	l := &u.losses
	l.mu.Lock()
	defer l.mu.Unlock()

	l.counted = max(l.counted, l.totalLocked()-total)
}

// lossOwner returns the cursor or the copier that a subscription belongs to, if any.
func lossOwner(subscription string) (id string, ok bool) {
	if id, ok = binding.ID(subscription); ok {
		return id, true
	}

	return strings.CutPrefix(subscription, edge.CopierPrefix)
}
