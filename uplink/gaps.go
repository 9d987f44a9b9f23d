package uplink

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/edge"
	"wayside/edge/topic"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/uplink/internal/shard"
)

// gapTopic is where the cloud is told of messages that it will never get, in the namespace of
// their target. It is a topic of its own, since the target's consumers may want a schema, and
// so that one subscription hears of all topics and devices.
const gapTopic = "wayside.gaps"

// gapRecord is a message there, as JSON.
type gapRecord struct {
	Edge        string `json:"edge"`
	Topic       string `json:"topic"`  // here
	Incarnation string `json:"birth"`  // of the topic, as in the property wayside of its messages
	Target      string `json:"target"` // where they were to go
	From        uint64 `json:"from"`   // index of the first, as in that property
	To          uint64 `json:"to"`     // of the last
	Messages    uint64 `json:"messages"`
	// Unsure is how many of the first indexes may have arrived: they were on their way, or next in line, when the device
	// lost power, and cannot be sent again.
	Unsure uint64 `json:"unsure,omitempty"`
	Bytes  int64  `json:"bytes"` // about
	Reason string `json:"reason"`
}

// reportGaps tells the cloud what rules, people or damage have taken from what waited for it. A
// gap stands in its topic's cursor until the receipt, and has a producer name of its own: told
// twice because of a crash it is a duplicate.
func (u *Uplink) reportGaps() {
	look := time.NewTicker(u.opts.GapInterval)
	defer look.Stop()
	for {
		select {
		case <-look.C:
		case <-u.run.Done():
			return
		}
		t := gapReporter{u: u, refused: map[edge.TopicName]bool{}}
		for _, f := range u.forwarders() {
			t.reportForwarder(f)
		}
		t.reportDeletedTopics()
	}
}

// gapReporter is one round of telling.
type gapReporter struct {
	u        *Uplink
	refused  map[edge.TopicName]bool // which the cloud does not take
	linkDown bool                    // the link is not there
}

// reportForwarder tells of one cursor.
func (t *gapReporter) reportForwarder(f *forwarder) {
	f.reporter.mu.Lock()
	seat := f.reporter.snapshot.consumer
	f.reporter.mu.Unlock()
	if seat == nil || !seat.consumer.HasGaps() || !t.canReport(f.route, f.target) {
		return
	}
	topic, w := seat.consumer.Topic(), f.sharder.assignment.Current()
	r := gapRecord{Topic: f.name.String(), Incarnation: topic.IncarnationID(), Target: f.sharder.cloudTopic(f.sharder.assignment.Partitions()).String()}
	for _, g := range seat.consumer.Gaps() {
		if n := w.CountAtLeastOne(f.sharder.id, g.First, g.Last+1); n > 0 && !t.send(&r, f.target, f.subscription(), &g, n) {
			return
		}
		seat.consumer.AckGap(g, nil)
	}
}

// reportDeletedTopics tells of topics that were deleted. Of a route that is no more nobody knows where to.
func (t *gapReporter) reportDeletedTopics() {
	all, err := t.u.broker.OrphanedGaps()
	if err != nil {
		t.u.opts.Logger.Warn("it cannot be read what deleted topics have left", "error", err)
	}
	for i := range all {
		left := &all[i]
		name, _, _ := strings.Cut(strings.TrimPrefix(left.Subscription, route.SubscriptionPrefix), "/")
		topic, err := edge.ParseTopicName(left.Topic)
		table := t.u.routes.Load()
		route := table.Lookup(name)
		if err != nil || route == nil {
			continue
		}
		to, _, err := table.Resolve(route, topic)
		if err != nil || !t.canReport(route, to) {
			continue
		}
		r, told := gapRecord{Topic: left.Topic, Incarnation: left.Birth, Target: to.String()}, true
		for _, g := range left.Gaps {
			told = told && t.send(&r, to, left.Subscription, &g, uint64(g.Messages()))
		}
		if told {
			t.u.broker.DeleteOrphanedGaps(left)
		}
	}
}

// canReport reports whether there is a point in trying.
func (t *gapReporter) canReport(r *route.Rule, target edge.TopicName) bool {
	return !t.linkDown && !t.refused[gapTopicFor(target)] && t.u.pausedSince(r.Name) == nil && t.u.blockedReason() == ""
}

func gapTopicFor(target edge.TopicName) edge.TopicName {
	target.Local = gapTopic
	return target
}

// send sends one record, which names n messages of a gap. It returns false if it was not taken.
func (t *gapReporter) send(r *gapRecord, target edge.TopicName, subscription string, g *edge.Gap, n uint64) bool {
	u, to, began := t.u, gapTopicFor(target), time.Now()
	if ok, _, _ := u.pool.Breaker.Allow(began); !ok {
		t.linkDown = true
		return false
	}
	r.Edge, r.From, r.To, r.Messages, r.Reason = u.opts.EdgeID, g.First, g.Last, n, g.Why.String()
	r.Unsure = max(g.Unsure, g.First) - g.First
	r.Bytes = int64(float64(g.Bytes) * float64(n) / float64(g.Messages()))
	payload, _ := json.Marshal(r) // text and numbers: it cannot fail
	m := &remote.Message{Key: r.Topic, SequenceID: int64(g.Last), EventTime: u.opts.Clock(), DeliverAt: remote.Unbatched()}
	m.SetPayload(payload, false, nil)
	name := route.ProducerName(r.Edge, r.Topic, r.Incarnation, fmt.Sprintf("gap.%s.%d-%d", subscription, g.First, g.Last), 0)
	hopeless, err := u.sendOne(u.run, to.String(), name, remote.Encoding{Compression: remote.CodecNone}, m, shard.MaxPartitions)
	switch {
	case hopeless:
		t.linkDown = true
		u.pool.Breaker.OnFailure(time.Now(), began, false, err.Error())
	case err != nil:
		t.refused[to] = true
		u.pool.Breaker.OnInconclusive()
		u.setGapError(fmt.Sprintf("%s: %v", to, err))
	default:
		u.pool.Breaker.OnReceipt(time.Now())
		u.setGapError("")
		u.opts.Logger.Warn("the cloud was told of messages that it will not get", "topic", r.Topic, "from", r.From, "to", r.To,
			"messages", n, "reason", r.Reason, "on", to.String())
	}
	return err == nil
}

// setGapError notes why the cloud cannot be told, "" when it can, and logs a change.
func (u *Uplink) setGapError(why string) {
	u.mu.Lock()
	old := u.gapError
	u.gapError = why
	u.mu.Unlock()
	if why != "" && why != old {
		u.opts.Logger.Warn("the cloud cannot be told which messages are missing, trying again", "reason", why)
	}
}

// DeletedLosses counts, by reason, the messages of deleted topics that never reached the cloud.
type DeletedLosses struct {
	Namespace string // "" for all namespaces beyond maxDeletedLosses
	Route     string
	Missing   [edge.NumDropReasons]int64
}

// maxDeletedLosses limits the pairs of namespace and route that are counted separately.
const maxDeletedLosses = 64

// deletedLosses keeps losses in status and metrics after their topic is gone.
type deletedLosses struct {
	mu  sync.Mutex
	all []DeletedLosses
}

func (d *deletedLosses) list() []DeletedLosses {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.all)
}

func (d *deletedLosses) add(namespace, route string, missing [edge.NumDropReasons]int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	matches := func(l DeletedLosses) bool { return l.Namespace == namespace && l.Route == route }
	if len(d.all) >= maxDeletedLosses && !slices.ContainsFunc(d.all, matches) {
		namespace = ""
	}
	i := slices.IndexFunc(d.all, matches)
	if i < 0 {
		i, d.all = len(d.all), append(d.all, DeletedLosses{Namespace: namespace, Route: route})
	}
	for why, n := range missing {
		d.all[i].Missing[why] += n
	}
}

// TopicDeleted implements edge.Options.OnDelete. u may be nil.
func (u *Uplink) TopicDeleted(name edge.TopicName, totals topic.Totals) {
	if u == nil {
		return
	}
	routes := map[string][edge.NumDropReasons]int64{}
	for _, sub := range totals.Subscriptions {
		route, ok := strings.CutPrefix(sub.Name, route.SubscriptionPrefix)
		if !ok || sub.Missing == [edge.NumDropReasons]int64{} {
			continue
		}
		route, _, _ = strings.Cut(route, "/")
		missing := routes[route]
		for why, n := range sub.Missing { // all cursors of a route pass the same messages
			missing[why] = max(missing[why], n)
		}
		routes[route] = missing
	}
	for route, missing := range routes {
		u.deleted.add(name.NamespaceName(), route, missing)
	}
}
