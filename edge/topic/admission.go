package topic

import (
	"maps"
	"slices"
	"time"

	"wayside/edge"
)

// A route copies the messages that it selects to a queue, and no quota refuses the copies. The quotas of the queue
// apply to the original instead. They refuse only its producer, because the topic itself has room. The target
// of a rule counts as a queue of the messages that the rule selects.

const (
	// heldMemory is how long a producer's name is judged by the queue that has refused its message. It would
	// otherwise be admitted only to send that message again.
	heldMemory = 30 * time.Second
	// maxHeldNames limits those names on one topic.
	maxHeldNames = 1000
)

// heldProducer records that a queue has refused a message of size bytes.
type heldProducer struct {
	queue edge.TopicName
	size  int64
	at    time.Time
}

// QueuesNearQuota returns the queues that get a copy of a message of size bytes with a key, or of any message if
// hasKey is false. It returns nil if no quota can refuse the message. It does not block. No lock of the core may be
// held.
func (p *Producer) QueuesNearQuota(key string, hasKey bool, size int64) []edge.TopicName {
	t := p.topic
	policies := t.policies.Load()
	if policies.BacklogSize == nil && policies.BacklogAge == nil && t.env.Host.StoreHasRoom(size) {
		return nil
	}

	return t.env.Host.Queues(t.name, key, hasKey)
}

// CheckQueue returns edge.ErrQuotaHold or edge.ErrQuotaFail if a queue has no room for a message of size bytes.
// It does not block. No lock of the core may be held.
func (p *Producer) CheckQueue(name edge.TopicName, size int64) error {
	return p.topic.env.checkQueue(name, size, p.opts.InputTopic)
}

// ExceedsQuota reports whether the topic or one of its queues would refuse a client's message of size bytes with a key.
// It does not block. No lock of the core may be held.
func (p *Producer) ExceedsQuota(key string, size int64) bool {
	refuses := func(name edge.TopicName) bool { return p.topic.env.checkQueue(name, size, edge.TopicName{}) != nil }
	return refuses(p.topic.name) || slices.ContainsFunc(p.QueuesNearQuota(key, true, size), refuses)
}

// Refuses reports whether a quota of a topic or of one of its queues refuses even the smallest message with a key.
// It does not block. No lock of the core may be held.
func (env *Env) Refuses(name edge.TopicName, key string) bool {
	refuses := func(name edge.TopicName) bool { return env.checkQueue(name, 0, edge.TopicName{}) != nil }
	return refuses(name) || slices.ContainsFunc(env.Host.Queues(name, key, true), refuses)
}

func (env *Env) checkQueue(name edge.TopicName, size int64, input edge.TopicName) error {
	queue := env.Host.Loaded(name)
	if queue == nil { // the copy loads it, and its producer keeps it loaded
		return nil
	}

	re := &queue.retention
	policies := queue.policies.Load()
	var err error
	if _, over := re.exceedsSize(policies.BacklogSize); over {
		err = policies.BacklogSize.Err()
	} else if policies.BacklogAge != nil && re.QuotaBlocked() {
		err = policies.BacklogAge.Err()
	}

	if re.exempts(input) {
		err = nil
	}

	if err != nil || env.Host.StoreHasRoom(size) {
		return err
	}

	return re.checkStoreQuota(size, input)
}

// checkQueues returns a queue that has no room for its copy of one of the messages, and its error. size is that of all
// messages. It decodes them only if some queue of the topic is full.
func (p *Producer) checkQueues(messages []edge.Message, size int64) (edge.TopicName, error) {
	exempt := p.opts.Admitted || p.opts.ChecksQueues
	if exempt || len(messages) == 0 || messages[0].Meta.Downlink {
		return edge.TopicName{}, nil
	}

	for _, queue := range p.QueuesNearQuota("", false, size) {
		goesThere := func(m edge.Message) bool { return p.topic.mayCopy(&m, queue) }
		if p.usesReserve() && !slices.ContainsFunc(messages, goesThere) { // the check would use up its reserve
			continue
		}

		if err := p.CheckQueue(queue, size); err != nil && slices.ContainsFunc(messages, goesThere) {
			return queue, err
		}
	}

	return edge.TopicName{}, nil
}

// mayCopy reports whether a queue gets a message of the entry m. It is true if the keys cannot be read.
func (t *Topic) mayCopy(m *edge.Message, queue edge.TopicName) (selected bool) {
	codec := t.env.cfg.BatchCodec
	if codec == nil {
		return true
	}

	if m.Meta.Batch {
		t.env.decodeMu.Lock()
		defer t.env.decodeMu.Unlock()
	}

	err := codec.Keys(m.Data, func(k edge.MessageKey) {
		selected = selected || (!k.LocalOnly && slices.Contains(t.env.Host.Queues(t.name, string(k.Key), true), queue))
	})

	return selected || err != nil
}

// holdLocked disconnects a producer whose message of size bytes a queue has refused.
func (ps *producerSet) holdLocked(p *Producer, queue edge.TopicName, size int64, cause error) {
	ps.disconnectLocked(p, cause)
	if p.opts.Unsequenced { // it returns under another name, with a message that it has not sent yet
		return
	}

	maps.DeleteFunc(ps.held, func(_ string, h heldProducer) bool { return time.Since(h.at) >= heldMemory })
	if ps.held == nil {
		ps.held = map[string]heldProducer{}
	}

	if len(ps.held) < maxHeldNames {
		ps.held[p.key] = heldProducer{queue, size, time.Now()}
	}
}

// checkHeld returns an error if the queue that has refused the last message under p's name still would.
func (ps *producerSet) checkHeld(p *Producer) error {
	ps.topic.mu.Lock()
	h, found := ps.held[p.key]
	ps.topic.mu.Unlock()
	if !found || time.Since(h.at) >= heldMemory {
		return nil
	}

	return p.CheckQueue(h.queue, h.size)
}

// RoutesChanged admits the producers that a queue has refused, because their messages may no longer go to it.
// It does not block.
func (t *Topic) RoutesChanged() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.producers.held = nil
}

// usesReserve reports whether a full store may admit the producer although it refuses the clients of its topic.
func (p *Producer) usesReserve() bool {
	return p.opts.Admitted || p.opts.InputTopic != edge.TopicName{}
}

// refuseLocked disconnects all producers except the exempt ones.
func (ps *producerSet) refuseLocked(cause error, exempt func(*Producer) bool) {
	all := ps.allLocked()
	if !slices.ContainsFunc(all, exempt) {
		ps.disconnectAllLocked(cause)
		return
	}

	for _, p := range all {
		if !exempt(p) {
			ps.disconnectLocked(p, cause)
		}
	}
}

// closedBy is the error of a message whose producer is closed for a cause. It matches edge.ErrClosed, and reads as the
// cause.
type closedBy struct{ error }

func (e closedBy) Unwrap() []error { return []error{edge.ErrClosed, e.error} }
