package boltstore

import (
	"errors"
	"fmt"

	"wayside/edge"
)

// forgetTopic drops the journal state of a deleted topic. The caller holds topicsMu.
func (s *Store) forgetTopic(t *topic) {
	delete(s.unsaved, t)
	delete(s.logs, t)
	s.tighten(t, len(t.loose))
	if t.bad != nil {
		s.quarantined.Add(-1)
	}
}

// sparing makes a transaction on several topics. One whose pages are damaged, at says
// which is worked on, is given up, and it is tried again without that one.
func (s *Store) sparing(apply func(g *group, at **topic) error) error {
	for {
		var at *topic
		err := s.change(func(g *group) error { return apply(g, &at) })
		if at == nil || !errors.Is(err, edge.ErrCorrupt) {
			return err
		}
		s.giveUp(at, err)
	}
}

// giveUp quarantines a topic whose pages are damaged: it refuses changes until the next start
// has repaired the file. Its entries and cursors stay in the journal, and stay readable.
func (s *Store) giveUp(t *topic, cause error) {
	t.bad = fmt.Errorf("%w: topic %s: %w", edge.ErrStorage, t.name, cause)
	s.quarantined.Add(1)
	if s.serving {
		s.logger().Error("topic is damaged and refuses writes; restart the broker to repair it", "topic", t.name.String(), "error", cause)
		return
	}
	// Recovery itself has failed on this topic, so another start would not free the journal.
	s.remark(t.bad.Error())
	s.loss.noteUncounted()
	s.topicsMu.Lock()
	defer s.topicsMu.Unlock()
	delete(s.unsaved, t)
	s.tighten(t, len(t.loose))
}

// unsavedQuarantined returns a quarantined topic whose state is only in the journal, or nil.
func (s *Store) unsavedQuarantined() *topic {
	for t := range s.unsaved {
		if t.bad != nil {
			return t
		}
	}
	return nil
}

// blockedBy stops the store, because it cannot make room without dropping what the journal
// holds of the quarantined topic t.
func (s *Store) blockedBy(t *topic) error {
	return s.failUntilRestart(fmt.Errorf("the journal is full and holds data of a damaged topic; restart the broker to repair it: %w", t.bad))
}
