package mqtt

import "time"

const (
	// reactionLinger is how long a QoS 0 message that Options.ReactsTo selects may wait for a sync. It is not 0, so
	// that such messages share their syncs also in a store without a commit delay.
	reactionLinger = 10 * time.Millisecond
	// ackLinger is how long a publish that is routed ahead may wait for a sync. Some libraries for microcontrollers
	// give up on a PUBACK after 500 ms.
	ackLinger = 250 * time.Millisecond

	// youngConnection covers a battery sensor, which connects, reports, and stays awake until it has its PUBACKs.
	youngConnection = 10 * time.Second
	// reportGap is the longest pause between the publishes of one report, such as the values of a meter.
	reportGap = 2 * time.Second

	// A server is busy if it has had busyBursts within busyWindow. Below that, few publishes would share a sync.
	busyBursts = 3
	busyWindow = 2 * time.Second
)

// lingerLocked returns how long p, which is being submitted, may wait for a sync that has another cause. The store
// ignores that time for a client that sends nothing more until it is answered.
func (l *messageLog) lingerLocked(p *publish) time.Duration {
	s := l.srv
	hasReactingReader := func() bool { return s.opts.ReactsTo != nil && s.opts.ReactsTo(l.name, p.msg.Topic) }

	switch p.origin.kind {
	case originLive:
		if hasReactingReader() {
			return min(s.opts.QoS0SyncInterval, reactionLinger)
		}

		return s.opts.QoS0SyncInterval
	case originAhead:
		if isBusy := s.traffic.observe(s.uptime()); isBusy && p.mayLinger && !hasReactingReader() {
			return ackLinger
		}

		return 0
	default:
		return 0
	}
}

// publishPace is how a connection has published so far. Its times are the server's uptime.
type publishPace struct {
	openedAt, publishedAt time.Duration
	pipelines             bool // it has had two publishes unanswered at once
}

// observe records a publish, and reports whether its answer may linger. unanswered includes that publish.
func (pp *publishPace) observe(now time.Duration, unanswered int) (mayLinger bool) {
	pp.pipelines = pp.pipelines || unanswered > 1

	// A client that never pipelines may block on each answer, so the delays of a report would add up.
	mayBlock := !pp.pipelines && now-pp.publishedAt < reportGap
	pp.publishedAt = now

	return !mayBlock && now-pp.openedAt >= youngConnection
}

// traffic tells a busy server from a quiet one. It counts the publishes within one ackLinger as one burst, so that a
// single report does not delay the lone publish after it.
type traffic struct {
	bursts [busyBursts]time.Duration // the server's uptime at the start of the last ones, oldest first; 0 for none
}

// observe records a publish that is routed ahead, and reports whether the server was busy before it.
func (t *traffic) observe(now time.Duration) (busy bool) {
	oldest := t.bursts[0]
	if now-t.bursts[busyBursts-1] >= ackLinger {
		copy(t.bursts[:], t.bursts[1:])
		t.bursts[busyBursts-1] = now
	}

	return oldest > 0 && now-oldest <= busyWindow
}
