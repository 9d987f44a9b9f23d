package compaction

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/memory"
)

// Config holds the dependencies of a Service.
type Config struct {
	Store  edge.Store
	Memory *memory.Limiter
	Codec  edge.BatchCodec // nil disables compaction
	Tasks  *async.Group    // runs the compactions
	Logger *slog.Logger
	Now    func() time.Time
}

// Service runs the compactions of a broker one at a time, on a goroutine that exists only while
// there is work. It is safe for concurrent use.
type Service struct {
	cfg    Config
	stored map[edge.TopicName]bool // the compacted ledgers that existed at startup; read-only

	mu    sync.Mutex
	queue []*Compactor // each at most once
	busy  bool
}

// NewService returns a service for the topics in cfg.Store. It deletes compacted ledgers whose
// topic no longer exists, which a crash during a deletion can leave behind.
func NewService(cfg Config, exists func(edge.TopicName) bool) *Service {
	s := &Service{cfg: cfg, stored: map[edge.TopicName]bool{}}
	for _, summary := range cfg.Store.Summaries() {
		if !summary.Name.IsCompactedLog() {
			continue
		}

		topic := summary.Name
		topic.Domain = edge.Persistent
		topic.Local = topic.Local[:max(strings.LastIndexByte(topic.Local, '/'), 0)]
		if exists(topic) {
			s.stored[summary.Name] = true
		} else {
			cfg.Store.DeleteLog(summary.Name, func(error) {})
		}
	}

	return s
}

// DeleteLedgers deletes the compacted ledgers of a deleted topic. It does not block.
func (s *Service) DeleteLedgers(topic edge.TopicName) {
	for side := range 2 {
		s.cfg.Store.DeleteLog(topic.CompactedLogName(side), func(error) {})
	}
}

// readState reads the state that a compaction stores in its ledger as the last step.
func (s *Service) readState(name edge.TopicName) (state State, complete bool, err error) {
	l, err := s.cfg.Store.OpenLog(name, []string{retainCursor})
	if err != nil {
		return state, false, err
	}

	raw, err := l.Properties()
	state, complete = decodeState(raw)

	return state, complete, errors.Join(err, async.Wait(s.cfg.Tasks.Context(), l.Close))
}

// enqueue queues a compaction. It returns false if the broker is closing.
func (s *Service) enqueue(c *Compactor) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.busy && !s.cfg.Tasks.Go(s.work) {
		return false
	}

	s.busy = true
	s.queue = append(s.queue, c)

	return true
}

// dequeue removes a compaction that has not started, and reports whether there was one.
func (s *Service) dequeue(c *Compactor) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	i := slices.Index(s.queue, c)
	if i >= 0 {
		s.queue = slices.Delete(s.queue, i, i+1)
	}

	return i >= 0
}

func (s *Service) work() {
	for {
		s.mu.Lock()
		if len(s.queue) == 0 {
			s.queue = nil
			s.busy = false
			s.mu.Unlock()
			return
		}

		c := s.queue[0]
		s.queue = slices.Delete(s.queue, 0, 1)
		s.mu.Unlock()
		c.compact()
	}
}
