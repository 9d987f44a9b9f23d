package server

import (
	"slices"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/inproc"
	"wayside/edge/pattern/filter"
)

// A start with other logs or mappings first routes the backlog of the former ones; see layout.go. A full store or an
// open transaction can prevent that. The server then takes over what is left:
//
//  1. The stored layout lists these backlogs, until a start finds them acknowledged.
//  2. A topic that the new layout does not use becomes a retired log. It has a router, but no producer, and its later
//     entries are skipped.
//  3. A topic name may have moved to another log. So the backlogs are routed one after the other, and before all other
//     entries. A message that is routed from memory is postponed if they have its name.

// formerBacklog is the unrouted entries of a log that were stored under another layout.
type formerBacklog struct {
	topic  edge.TopicName
	upTo   edge.Position
	layout *Options // only Topic and Mappings apply
}

// formerState is the backlogs that a server has taken over.
type formerState struct {
	backlogs []formerBacklog       // oldest first; constant once the routers run
	routed   int                   // the number of those that are finished
	names    recentNames[struct{}] // of the messages that the replay has not reached
}

func (f *formerState) isPendingLocked() bool { return f.routed < len(f.backlogs) }

// takeOver makes the routers begin with some backlogs. It must precede restore.
func (s *Server) takeOver(backlogs []formerBacklog) {
	s.former.backlogs = backlogs
	for _, b := range backlogs {
		if s.findLog(b.topic) == nil {
			l := s.newLog(b.topic)
			l.retired = true
			s.logs = append(s.logs, l)
		}
	}
}

// findLog returns the log with a name, or nil.
func (s *Server) findLog(name edge.TopicName) *messageLog {
	for _, l := range s.logs {
		if l.name == name {
			return l
		}
	}

	return nil
}

// formerIndex returns the index of the backlog that has the entry at a position, or -1.
func (r *router) formerIndex(at edge.Position) int {
	return slices.IndexFunc(r.log.srv.former.backlogs, func(b formerBacklog) bool {
		return b.topic == r.log.name && !b.upTo.Less(at)
	})
}

// layoutAt returns the options under which the entry at a position was stored.
func (r *router) layoutAt(at edge.Position) *Options {
	s := r.log.srv
	if i := r.formerIndex(at); i >= 0 {
		return s.former.backlogs[i].layout
	}

	return &s.opts
}

// defaultTopicAt returns messageLog.defaultTopic as it was for the entry at a position.
func (r *router) defaultTopicAt(at edge.Position) string {
	if r.formerIndex(at) < 0 {
		return r.log.defaultTopic
	}

	return r.layoutAt(at).defaultTopicOf(r.log.name)
}

// awaitFormerBacklogs waits until the backlogs that precede the first of some deliveries are routed. It returns
// false if the server is closed.
//
// While it waits, it releases the leases of all deliveries, because those backlogs may need that memory to be read. The
// limit of the inbox still bounds what the router holds.
func (r *router) awaitFormerBacklogs(pending []inproc.Queued) bool {
	s := r.log.srv
	if len(s.former.backlogs) == 0 {
		return true
	}

	turn := r.formerIndex(pending[0].Entry.Position)
	if turn < 0 {
		turn = len(s.former.backlogs)
	}

	s.advanceFormerBacklogs()

	s.mu.Lock()
	defer s.mu.Unlock()

	return r.waitUnlocking(func() bool {
		isTurn := s.former.routed >= turn
		if !isTurn {
			r.inbox.ReleaseLeases(pending)
		}

		return isTurn
	})
}

// advanceFormerBacklogs passes the backlogs that are routed, or whose entries have been removed, and wakes the routers.
func (s *Server) advanceFormerBacklogs() {
	if len(s.former.backlogs) == 0 {
		return
	}

	s.mu.Lock()
	first := s.former.routed
	s.mu.Unlock()

	for i := first; i < len(s.former.backlogs); i++ {
		b := &s.former.backlogs[i]
		if s.broker.Exists(b.topic) && s.findLog(b.topic).router.hasUnrouted(b.upTo) {
			return
		}

		s.mu.Lock()
		s.former.routed = max(s.former.routed, i+1)
		s.mu.Unlock()

		for _, l := range s.logs {
			async.Signal(l.router.wake)
		}
	}
}

// topicOf returns the log of a topic name.
func (o *Options) topicOf(name string) edge.TopicName {
	for _, m := range o.Mappings {
		if filter.Match(m.Filter, name) {
			return m.Topic
		}
	}

	return o.Topic
}

// defaultTopicOf returns the topic name of the entries of a log that have no key, or "".
func (o *Options) defaultTopicOf(log edge.TopicName) string {
	for _, m := range o.Mappings {
		if m.Topic == log && !filter.HasWildcard(m.Filter) {
			return m.Filter
		}
	}

	return ""
}
