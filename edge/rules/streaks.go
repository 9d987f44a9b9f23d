package rules

import (
	"fmt"
	"hash/crc32"
	"maps"
	"sync"
	"time"
)

const (
	// keyStreakLimit is the length at which the streak of one key needs a person.
	keyStreakLimit = 5
	// ruleStreakLimit is the same for the streak over all keys, which finds input whose keys do not repeat.
	ruleStreakLimit = 100
	// streakSuccesses is the number of successes in a row that end a streak.
	streakSuccesses = 3
	// streakLifetime is the time without a rejection after which a streak no longer needs a person.
	streakLifetime = 24 * time.Hour
	// maxStreakGap is the time without a rejection that ends a streak. It allows for daily sensors and windows.
	maxStreakGap = 2 * streakLifetime
	// maxStreaks bounds the streaks of a rule. Each needs a few hundred bytes.
	maxStreaks = 64
)

// stage is the part of a rule that has succeeded or failed. Each has its own streaks, because a rule can accept
// many inputs between two results, and fail at every result.
type stage int

const (
	stageInput stage = iota
	stageResult
	numStages
)

// streak is a series of rejections. The zero value is empty.
type streak struct {
	rejections int
	successes  int       // since the last rejection
	last       time.Time // of the last rejection; monotonic
	example    string    // its key and reason
}

func (s *streak) length(now time.Time) int {
	if now.Sub(s.last) >= maxStreakGap {
		return 0
	}

	return s.rejections
}

func (s *streak) needsPerson(limit int, now time.Time) bool {
	return s.rejections >= limit && now.Sub(s.last) < streakLifetime
}

func (s *streak) extend(example string, now time.Time) {
	*s = streak{rejections: s.length(now) + 1, last: now, example: example}
}

func (s *streak) succeed() (ended bool) {
	s.successes++
	if s.successes < streakSuccesses {
		return false
	}

	*s = streak{}

	return true
}

type streakID struct {
	stage stage
	key   uint32 // a checksum, because keys can be long
}

func newStreakID(at stage, key string) streakID {
	return streakID{stage: at, key: crc32.ChecksumIEEE([]byte(key))}
}

// streaks tells a rule that keeps rejecting its input from one that rejects an occasional message.
// The zero value is ready for use. It is safe for concurrent use.
type streaks struct {
	mu      sync.Mutex
	byKey   map[streakID]*streak
	allKeys [numStages]streak
}

// reject records a rejection, and reports whether a streak has reached its limit with it.
func (s *streaks) reject(at stage, key, reason string, now time.Time) (reachedLimit bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	id := newStreakID(at, key)
	if s.byKey[id] == nil {
		s.makeRoomLocked()
		s.byKey[id] = &streak{}
	}

	example := fmt.Sprintf("%.200s", reason)
	if key != "" {
		example = fmt.Sprintf("key %.100q: %s", key, example)
	}

	s.byKey[id].extend(example, now)
	s.allKeys[at].extend(example, now)

	return s.byKey[id].rejections == keyStreakLimit || s.allKeys[at].rejections == ruleStreakLimit
}

// makeRoomLocked removes one of the shortest streaks if there is no room for another.
func (s *streaks) makeRoomLocked() {
	if s.byKey == nil {
		s.byKey = map[streakID]*streak{}
	}

	if len(s.byKey) < maxStreaks {
		return
	}

	var shortest *streak
	var shortestID streakID
	for id, other := range s.byKey {
		if shortest == nil || other.rejections < shortest.rejections {
			shortest = other
			shortestID = id
		}
	}

	delete(s.byKey, shortestID)
}

// succeed records that a message has passed a stage.
func (s *streaks) succeed(at stage, key string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.allKeys[at].succeed()
	if len(s.byKey) == 0 {
		return
	}

	id := newStreakID(at, key)
	if current := s.byKey[id]; current != nil && current.succeed() {
		delete(s.byKey, id)
	}
}

// reset ends all streaks.
func (s *streaks) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.byKey = nil
	s.allKeys = [numStages]streak{}
}

// example describes a rejection from a streak that has reached its limit, or returns "" if there is none.
func (s *streaks) example(now time.Time) (text string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	maps.DeleteFunc(s.byKey, func(_ streakID, old *streak) bool { return old.length(now) == 0 })

	for _, current := range s.byKey {
		if current.needsPerson(keyStreakLimit, now) {
			text = max(text, current.example) // so that the choice does not vary between calls
		}
	}

	for _, current := range s.allKeys {
		if text == "" && current.needsPerson(ruleStreakLimit, now) {
			text = current.example
		}
	}

	return text
}
