package mqtt

import (
	"context"
	"fmt"
	"slices"
	"time"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/edge/topic"
)

// switchTimeout bounds how long publishers wait for SetParts.
const switchTimeout = 10 * time.Second

// partLocked returns the log that stores a topic name of l: one of its parts, or l itself.
func (l *messageLog) partLocked(name string) *messageLog {
	if to := l.topicAmong(l.srv.parts, name); to != l.name {
		return l.srv.logNamedLocked(to)
	}
	return l
}

// topicAmong is like partLocked for given parts.
func (l *messageLog) topicAmong(parts []pattern.Part, name string) edge.TopicName {
	for _, p := range parts {
		if l.number == 0 && filter.Match(p.Filter, name) {
			return p.Topic
		}
	}
	return l.name
}

// warnIfBypassedLocked reports a message of another protocol that misses the route for its topic name.
func (l *messageLog) warnIfBypassedLocked(name string) {
	if part := l.partLocked(name); part != l {
		l.srv.counters.Dropped.NotForwarded++
		l.srv.logLimiter.Warn(part.key, "a route's mqtt filter matches a message, but does not forward it; publish it to the route's topic",
			"name", abbreviate(name), "topic", l.key, "route_topic", part.key)
	}
}

func (s *Server) logNamedLocked(name edge.TopicName) *messageLog {
	if i := slices.IndexFunc(s.logs, func(l *messageLog) bool { return l.name == name }); i >= 0 {
		return s.logs[i]
	}
	return nil
}

// isPartFor reports whether l is a part that has, or has had, a topic name of the log whole.
func (l *messageLog) isPartFor(whole *messageLog, name string) bool {
	l.srv.mu.Lock()
	defer l.srv.mu.Unlock()
	had := func(p pattern.Part) bool { return p.Topic == l.name && filter.Match(p.Filter, name) }
	return whole.number == 0 && slices.ContainsFunc(l.srv.openParts, had)
}

// OpenParts creates and opens the logs that SetParts needs. They stay open until Close. It blocks on the store, and
// must not overlap with itself, SetParts or Close.
func (s *Server) OpenParts(parts []pattern.Part) error {
	o := s.opts
	o.Parts = s.openParts // only this method writes it
	for _, p := range parts {
		if slices.ContainsFunc(o.Parts, p.SameNames) {
			continue
		}
		o.Parts = append(slices.Clip(o.Parts), p)
		err := replaceLayout(s.ctx, s.store, nil, encodeLayout(&o)) // first, so that a start finds the subscription
		if err == nil {
			err = s.openLog(p.Topic)
		}
		if err != nil {
			return fmt.Errorf("create topic %s for the MQTT messages of %q: %w", p.Topic.Local, p.Filter, err)
		}
		s.mu.Lock()
		s.openParts = o.Parts
		s.mu.Unlock()
	}
	return nil
}

// openLog adds a log to a running server, unless it has it.
func (s *Server) openLog(name edge.TopicName) error {
	if s.logNamedLocked(name) != nil { // only this goroutine writes s.logs
		return nil
	}
	l := s.newLog(name)
	if err := l.connect(); l.router.consumer == nil {
		return err
	} else if err != nil {
		async.Signal(l.disconnected)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	l.router.replayEnd = l.router.routed // Its subscription is new.
	l.router.replayed.Store(true)
	s.logs = append(s.logs, l)
	s.background.Go(l.router.run)
	s.background.Go(l.reconnectLoop)
	return nil
}

// SetParts replaces Options.Parts, whose logs must be open. Publishers wait until the earlier messages are routed and
// can no longer be replayed, so that subscribers and retained messages keep the order of a name that changes its log.
// It calls during before they continue. If that fails, it keeps the former parts and returns the error.
func (s *Server) SetParts(parts []pattern.Part, during func() error) error {
	if slices.EqualFunc(parts, s.parts, pattern.Part.SameNames) { // only this method writes it
		return during()
	}
	s.mu.Lock()
	s.switching = true
	s.mu.Unlock()
	if err := s.settle(); err != nil {
		s.opts.Logger.Warn("MQTT subscribers may get the messages from around this reload out of order", "err", err)
	}
	err := during()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.switching = false; err == nil {
		s.parts = parts
	}
	for _, l := range s.logs {
		now := func(p *publish) *messageLog {
			whole, _ := s.logFor(p.msg.Topic)
			return whole.partLocked(p.msg.Topic)
		}
		l.releaseHeldLocked(func(p *publish) bool { return now(p) != l }, func(p *publish) { now(p).resumeLocked(p) })
	}
	for c := range s.conns {
		c.state.changed.Signal()
	}
	return err
}

// settle routes all stored and admitted messages, and makes their acknowledgement durable.
func (s *Server) settle() error {
	ctx, cancel := context.WithTimeout(s.ctx, switchTimeout)
	defer cancel()
	s.awaitAdmitted(ctx)
	consumerOf := func(l *messageLog) (*topic.Consumer, edge.Position) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return l.router.consumer, l.router.acked
	}
	for _, l := range s.logs {
		consumer, _ := consumerOf(l)
		end := consumer.Topic().ReadLimit()
		if s.poll(ctx, func() bool { return !l.router.hasUnrouted(end) }); l.router.hasUnrouted(end) {
			return fmt.Errorf("topic %s has messages that are not delivered yet", l.name)
		}
	}
	err := s.checkpoint(ctx)
	for _, l := range s.logs {
		if consumer, acked := consumerOf(l); err == nil && acked.Entry >= 0 {
			err = async.Wait(ctx, func(done func(error)) { consumer.Ack([]edge.AckID{{Position: acked}}, true, done) })
		}
	}
	return err
}
