package mqtt

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"wayside/edge/frontend/mqtt/filter"
	"wayside/edge/frontend/mqtt/internal/packet"
)

// systemTopicInterval is how often the $SYS topics are updated, as in Mosquitto.
const systemTopicInterval = 10 * time.Second

// systemMessagesLocked returns the current messages of the $SYS topics, in Mosquitto's formats. They
// behave like retained messages, but are not stored. The first one never changes.
func (s *Server) systemMessagesLocked() []*message {
	sys := func(name, payload string) *message {
		return &message{Message: packet.Message{Topic: "$SYS/broker/" + name, Payload: []byte(payload)}}
	}
	return []*message{
		sys("version", s.opts.Version),
		sys("uptime", fmt.Sprintf("%d seconds", s.uptime()/time.Second)),
		sys("clients/connected", strconv.Itoa(s.connected)),
	}
}

// deliverSystemTopicsLocked sends a new subscription the $SYS topics that it matches.
func (s *Server) deliverSystemTopicsLocked(sub *subscription) {
	if !strings.HasPrefix(sub.filter, "$SYS/") {
		return
	}
	for _, m := range s.systemMessagesLocked() {
		switch {
		case !filter.Match(sub.filter, m.Topic) || !sub.session.mayReadLocked(m.Topic):
		case s.queues.congested() && sub.session.queue.hasUnsent(): // one SUBSCRIBE can repeat a filter many times
			sub.session.countDropLocked(dropQueueFull, 1)
		default:
			sub.session.deliverRetainedLocked(sub.deliveryOf(m))
		}
	}
}

func (s *Server) updateSystemTopicsLocked() {
	for _, m := range s.systemMessagesLocked()[1:] {
		s.routeLocked(m, source{})
	}
}
