package activity

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"wayside/edge"
)

// Value is the payload of a message.
type Value struct {
	Prefix []byte // its first bytes, at most 128; the caller owns them
	Size   int    // its size in bytes; -1 if it is unknown, encrypted, chunked or too large to decompress
	Schema int64  // the schema version, or -1
}

// Topic is the recent activity of a topic.
type Topic struct {
	// PerMinute counts the messages of the last Minutes minutes, oldest first. The last minute is
	// incomplete. It is nil if there were none.
	PerMinute []uint32
	Last      Value
	// Sampled means that some entries of the last minute were not inspected.
	Sampled bool
	// Evicted means that keys were dropped in the last 24 hours because of MaxKeys, or that the
	// topic is not tracked because of MaxTopics.
	Evicted bool
}

// Key is the state of one message key. Messages without a key have the empty key.
type Key struct {
	Name      string // the first 96 bytes of the key
	Truncated bool   // the key is longer than Name
	Last      Value
	Age       time.Duration // the age of the last message
	Interval  time.Duration // the usual time between messages; 0 if it is not known yet
	Messages  int64         // the number of messages since the key is tracked
	Silent    bool
}

// Topic returns the activity of a topic.
func (tr *Tracker) Topic(name edge.TopicName) Topic {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now, t := tr.nowLocked(), tr.topics[name]
	if t == nil {
		return Topic{Last: Value{Size: -1, Schema: -1}, Evicted: len(tr.topics) == MaxTopics}
	}
	result := Topic{
		Last:    t.value.export(),
		Sampled: t.lastSkip > 0 && now-t.lastSkip < time.Minute,
		Evicted: t.lastEviction > 0 && now-t.lastEviction < protection,
	}
	first, last := int64(now/time.Minute)-Minutes+1, int64(t.lastSeen/time.Minute)
	if last >= first {
		result.PerMinute = make([]uint32, Minutes)
		for m := max(first, 0); m <= last; m++ {
			result.PerMinute[m-first] = t.perMinute[m%Minutes]
		}
	}
	return result
}

// Keys returns at most limit keys of a topic that contain search, the silent ones first and
// otherwise by name. It also returns how many keys match, and how many of those are silent.
func (tr *Tracker) Keys(name edge.TopicName, search string, limit int) (keys []Key, total, silent int) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now, t := tr.nowLocked(), tr.topics[name]
	type match struct {
		*keyRecord
		rank int // 0 if silent, else 1
	}
	var matches []match
	for _, k := range tr.keys {
		if k.topic != t || !bytes.Contains(k.namePrefix(), []byte(search)) {
			continue
		}
		rank := 1
		if k.silent(now) {
			rank = 0
			silent++
		}
		matches = append(matches, match{k, rank})
	}
	slices.SortFunc(matches, func(a, b match) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), bytes.Compare(a.namePrefix(), b.namePrefix()))
	})
	for _, k := range matches[:min(len(matches), limit)] {
		key := Key{
			Name: string(k.namePrefix()), Truncated: k.nameSize > maxKeyBytes, Last: k.value.export(),
			Age: now - k.lastSeen, Messages: k.messages, Silent: k.rank == 0,
		}
		if k.regular() {
			key.Interval, _ = k.usualIntervals()
		}
		keys = append(keys, key)
	}
	return keys, len(matches), silent
}

func (k *keyRecord) namePrefix() []byte { return k.name[:min(k.nameSize, maxKeyBytes)] }

// SilentKeys returns the number of silent keys of each topic that has any.
func (tr *Tracker) SilentKeys() map[edge.TopicName]int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	now, byRecord := tr.nowLocked(), map[*topicRecord]int{}
	for _, k := range tr.keys {
		if k.silent(now) {
			byRecord[k.topic]++
		}
	}
	byName := make(map[edge.TopicName]int, len(byRecord))
	for name, t := range tr.topics {
		if n := byRecord[t]; n > 0 {
			byName[name] = n
		}
	}
	return byName
}
