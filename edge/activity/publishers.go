package activity

import (
	"math"
	"time"

	"wayside/edge"
)

const (
	// halfLife is the interval at which each volume is halved.
	halfLife = time.Hour
	// mqttOverhead is about what a stored MQTT message takes besides its name and its payload, in bytes.
	mqttOverhead = 80
)

// volume is a sum of bytes in which older messages count less. It fits into the padding of a record.
type volume float32

// aged returns what remains at now of a volume that was last updated at then.
func (v volume) aged(then, now time.Duration) volume {
	return volume(math.Ldexp(float64(v), int(then/halfLife-now/halfLife)))
}

// Publisher is a source of stored messages: an MQTT topic name, or a topic that does not store MQTT messages.
// Unlike a connection, it stays the same when a sensor restarts.
type Publisher struct {
	Topic edge.TopicName
	MQTT  bool
	// Key is the MQTT topic name. For another topic, it is the message key that has two thirds of the bytes, or "".
	Key string
}

// LargestPublisher returns the selected publisher that has recently stored the most bytes, or false if there is none.
// lead is the ratio of its bytes to those of the next, and +Inf if it is the only one. selects runs without the lock,
// and gets a Key only for MQTT.
func (tr *Tracker) LargestPublisher(selects func(Publisher) bool) (largest Publisher, lead float64, found bool) {
	var first, second volume
	rank := func(p Publisher, v volume) {
		if v <= second || !selects(p) {
			return
		}

		second = min(v, first)
		if v > first {
			first = v
			largest = p
		}
	}

	tr.each(&tr.names, nil, func(k *Key) { rank(Publisher{Topic: k.Topic, MQTT: true, Key: k.Name}, k.volume) })

	for name, v := range tr.topicVolumes() {
		rank(Publisher{Topic: name}, v)
	}

	if first == 0 {
		return Publisher{}, 0, false
	}

	if !largest.MQTT {
		largest.Key = tr.dominantKey(largest.Topic)
	}

	return largest, float64(first) / float64(second), true
}

// topicVolumes returns the volumes of the topics that do not store MQTT messages.
func (tr *Tracker) topicVolumes() map[edge.TopicName]volume {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	now := tr.nowLocked()
	volumes := make(map[edge.TopicName]volume, len(tr.topics))
	for name, t := range tr.topics {
		if t.scope != &tr.names {
			volumes[name] = t.volume.aged(t.lastSeen, now)
		}
	}

	return volumes
}

// dominantKey returns the key that has more than two thirds of a topic's volume, or "".
func (tr *Tracker) dominantKey(name edge.TopicName) (key string) {
	tr.mu.Lock()
	t := tr.topics[name]
	if t == nil {
		tr.mu.Unlock()
		return ""
	}

	twoThirds := t.volume.aged(t.lastSeen, tr.now()) / 3 * 2
	tr.mu.Unlock()

	tr.each(t.scope, nil, func(k *Key) {
		if k.volume > twoThirds {
			key = k.Label()
		}
	})

	return key
}
