package uplink

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/pattern"
	"wayside/edge/pattern/filter"
	"wayside/edge/units"
	"wayside/uplink/internal/binding"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/route"
)

// Cursors are the uplink's cursors on all topics. They exist also while the uplink is off.
type Cursors = binding.Set

// DeadLetterQueue lists and drops dead letters. It exists also while the uplink is off.
type DeadLetterQueue = dlq.Queue

// DeadLetters returns the uplink's dead letters. They can be used after Start.
func (u *Uplink) DeadLetters() *DeadLetterQueue { return u.deadLetters }

// Cursors returns the uplink's cursors. They can be used after Start.
func (u *Uplink) Cursors() *Cursors { return &u.cursors }

// Suspend takes the place of [Uplink.Start] while the uplink is off: the cursors and dead-letter topics of
// earlier runs keep their backlog and collect nothing new. It uses only o.Store, o.Logger and o.MaxMessageSize,
// and blocks on the store.
func Suspend(b *broker.Broker, o Options) (*Cursors, *DeadLetterQueue) {
	none := &route.Table{}
	c := &Cursors{Broker: b, Logger: o.Logger, Routes: func() *route.Table { return none }}
	c.Forget = func(ctx context.Context, topic edge.TopicName, id string) error {
		return o.putValue(ctx, topicCursorKey{cursor: id, topic: topic}.assignmentKey(), nil)
	}
	c.Unpause = func(ctx context.Context, route string) error { return o.putValue(ctx, pauseKey+route, nil) }
	c.BindAll(context.Background())
	o.URL = ""
	o.saveLastRun(context.Background(), none)
	q := dlq.NewQueue(b, c.Routes, o.MaxMessageSize, o.Logger)
	q.Apply(context.Background())
	return c, q
}

// inheritPauses pauses each route of t that takes over a cursor from a paused route. If the paused route is
// not in t, its own pause ends.
func (u *Uplink) inheritPauses(t *route.Table) error {
	u.mu.Lock()
	pauses := maps.Clone(u.pauses)
	u.mu.Unlock()
	delete(pauses, "") // the pause of all routes stays as it is
	if len(pauses) == 0 {
		return nil
	}
	changes, err := binding.Preview(u.run, u.broker, t, false)
	changes = slices.DeleteFunc(changes, func(c binding.Change) bool { return !pauses.passesTo(c) })
	for _, c := range changes {
		err = cmp.Or(err, u.setPause(u.run, c.Route, new(pauses[c.Former])))
	}
	for _, c := range changes {
		if err == nil && t.Lookup(c.Former) == nil {
			err = u.setPause(u.run, c.Former, nil)
		}
	}
	u.applyPauses()
	return err
}

// passesTo reports whether a change moves a cursor away from a paused route.
func (p pauseSet) passesTo(c binding.Change) bool {
	_, paused := p[c.Former]
	return paused && c.Kind == binding.TakenOver
}

// lastRunKey is the key of a lastRun in Options.Store, as JSON.
const lastRunKey = "uplink/last-run"

// lastRun holds the settings of the last start that state in the cloud depends on.
type lastRun struct {
	URL       string                  `json:"url,omitempty"`
	EdgeID    string                  `json:"edge,omitempty"`
	Downlinks map[string]lastDownlink `json:"downlinks,omitempty"` // Downlinks is indexed by downlinkKey, and keeps removed ones.
}

type lastDownlink struct {
	Source       string `json:"source"`
	Subscription string `json:"subscription,omitempty"` // "" once it is removed
	Stream       string `json:"stream"`                 // see route.DownlinkRule.Stream
}

func downlinkKey(d *route.DownlinkRule) string { return d.Source.String() + " to " + d.Target.String() }

func (o *Options) loadLastRun() (last lastRun) {
	// Without the value, the downlinks use the names of their current subscriptions.
	_ = o.Store.ScanValues(lastRunKey, func(_ string, value []byte) bool { return json.Unmarshal(value, &last) == nil })
	return last
}

// saveLastRun records the settings of this run, and gives the downlinks of t their Stream and LastOpened.
func (o *Options) saveLastRun(ctx context.Context, t *route.Table) {
	last := o.loadLastRun()
	now := lastRun{last.URL, last.EdgeID, map[string]lastDownlink{}}
	if o.URL != "" {
		now.URL, now.EdgeID = o.URL, o.EdgeID
	}
	for key, d := range last.Downlinks {
		now.Downlinks[key] = lastDownlink{Source: d.Source, Stream: d.Stream}
	}
	for _, d := range t.Downlinks {
		d.Stream = cmp.Or(last.Downlinks[downlinkKey(d)].Stream, d.Stream)
		now.Downlinks[downlinkKey(d)] = lastDownlink{d.Source.String(), d.Subscription, d.Stream}
		// Without the value, a new subscription begins at Start.
		_ = o.Store.ScanValues(o.readKey(d), func(_ string, value []byte) bool { d.LastOpened = string(value); return false })
	}
	if len(now.Downlinks) == 0 {
		now.Downlinks = nil
	}
	if reflect.DeepEqual(now, last) {
		return
	}
	value, _ := json.Marshal(now) // strings cannot fail
	if err := o.putValue(ctx, lastRunKey, value); err != nil {
		o.Logger.Warn("failed to save the uplink's settings; the next start may report their changes again", "err", err)
	}
}

// readKey is the key in Options.Store for the subscription that a downlink has last opened.
func (o *Options) readKey(d *route.DownlinkRule) string {
	return fmt.Sprintf("uplink/downlink/%x", sha256.Sum256([]byte(o.URL+" "+downlinkKey(d))))
}

// downlinkOpened implements downlink.Config.Opened.
func (o *Options) downlinkOpened(ctx context.Context, d *route.DownlinkRule) error {
	return o.putValue(ctx, o.readKey(d), []byte(d.Subscription))
}

// Effects returns sentences about what o does to the state that earlier configurations have stored in b
// and o.Store. An empty o.URL means that the uplink is off. It changes nothing, and blocks on the store.
func Effects(ctx context.Context, b *broker.Broker, o Options) (effects []string, err error) {
	t := &route.Table{}
	if o.URL != "" {
		if t, err = o.routeTable(o.Routes); err != nil {
			return nil, fmt.Errorf("uplink: %w", err)
		}
	}
	pauses, err := loadPauses(o.Store)
	if err != nil {
		return nil, fmt.Errorf("uplink: %w", err)
	}
	changes, _ := binding.Preview(ctx, b, t, true) // unreadable cursors must not stop an edit, and BindAll reports them
	for _, c := range changes {
		effects = append(effects, describeChange(&c))
		if pauses.passesTo(c) {
			effects = append(effects, fmt.Sprintf("route %s is paused like route %s; resume it with wayside uplink resume %[1]s", c.Route, c.Former))
		}
	}
	last := o.loadLastRun()
	if o.URL != "" && last.URL != "" && o.URL != last.URL {
		effects = append(effects, fmt.Sprintf("the backlog and all new messages go to %s; what %s has confirmed is not sent again", o.URL, last.URL))
	}
	if o.URL != "" && last.EdgeID != "" && o.EdgeID != last.EdgeID {
		effects = append(effects, fmt.Sprintf("the routes continue at their positions as device %s; unconfirmed sends finish as %s", o.EdgeID, last.EdgeID))
	}
	return slices.Concat(effects, dlq.Effects(ctx, b, t), last.downlinkEffects(t)), nil
}

func describeChange(c *binding.Change) string {
	short := func(topic string) string { return strings.TrimPrefix(topic, edge.Persistent+"://") }
	topics := short(c.Topic.String())
	if c.Topics > 1 {
		topics += " and " + units.Count(c.Topics-1, "other topic")
	}
	backlog := "backlog of " + units.Count(c.Messages, "message")
	switch c.Kind {
	case binding.Created:
		return fmt.Sprintf("route %s starts on %s with the messages that are still stored", c.Route, topics)
	case binding.Continued:
		return fmt.Sprintf("route %s starts on %s after the messages that were sent to the same target or discarded earlier", c.Route, topics)
	case binding.TakenOver:
		return fmt.Sprintf("route %s continues on %s where route %s stopped; nothing is sent again", c.Route, topics, c.Former)
	case binding.Retargeted:
		return fmt.Sprintf("route %s has a new target for %s (%s instead of %s): its %s and all new ones go there, "+
			"except those in flight; nothing is sent again",
			c.Route, topics, short(c.To), short(c.From), backlog)
	case binding.Resumed:
		return fmt.Sprintf("route %s forwards %s again: first its kept %s, then the later messages that are still stored", c.Route, topics, backlog)
	case binding.Deleted:
		return fmt.Sprintf("the cursor of route %s on %s is deleted, because another one serves the same target", c.Route, topics)
	}
	if c.Messages == 0 {
		return fmt.Sprintf("route %s no longer forwards %s: it has no backlog there and collects nothing new", c.Route, topics)
	}
	return fmt.Sprintf("route %s no longer forwards %s: its %s is kept and collects nothing new; restore the route to send it, "+
		"or discard it with wayside uplink routes delete %[1]s", c.Route, topics, backlog)
}

// downlinkEffects describes how the downlinks of t differ from those of the last run.
func (l *lastRun) downlinkEffects(t *route.Table) (effects []string) {
	for _, key := range slices.Sorted(maps.Keys(l.Downlinks)) {
		old := l.Downlinks[key]
		i := slices.IndexFunc(t.Downlinks, func(d *route.DownlinkRule) bool {
			return d.Source.String() == old.Source && d.Subscription == old.Subscription
		})
		switch {
		case old.Subscription == "":
		case i < 0:
			effects = append(effects, fmt.Sprintf("no downlink reads the subscription %s on the cloud topic %s any more: it keeps collecting there "+
				"until you restore the downlink, or run pulsar-admin topics unsubscribe -s %[1]s %[2]s", old.Subscription, old.Source))
		case downlinkKey(t.Downlinks[i]) != key:
			effects = append(effects, fmt.Sprintf("downlink %s continues at its position and writes to %s; what it has copied stays where it is",
				old.Source, t.Downlinks[i].Target))
		}
	}
	for _, d := range t.Downlinks {
		isRead := func(old lastDownlink) bool {
			return old.Source == d.Source.String() && old.Subscription == d.Subscription
		}
		switch old := l.Downlinks[downlinkKey(d)]; {
		case l.URL == "" || slices.ContainsFunc(slices.Collect(maps.Values(l.Downlinks)), isRead):
		case old.Subscription == "":
			effects = append(effects, fmt.Sprintf("downlink %s starts with the messages that wait on the subscription %s; "+
				"if the cloud does not have it, the downlink creates it at the %s message", d.Source, d.Subscription, d.Start))
		default:
			effects = append(effects, fmt.Sprintf("downlink %s reads the subscription %s, which takes over the messages that wait on %s; "+
				"keep that one until the downlink has connected", d.Source, d.Subscription, old.Subscription))
		}
	}
	return effects
}

const (
	// fencesKey is the key of a fenceSet in Options.Store, as JSON.
	fencesKey = "uplink/fences"
	// maxSavedFences is the number of edits whose fences outlast a restart.
	maxSavedFences = 32
)

// fence keeps the order of MQTT names that an edit has moved between topics. It holds the last entry that each MQTT
// topic had at the edit. A later entry of a moved name is sent to a cloud topic only after those of all topics that
// can hold the name. Only older fences can delay those entries, so topics never wait for each other in a cycle.
type fence []fencePost

type fencePost struct {
	Topic edge.TopicName
	Last  edge.Position
	Waits bool // the edit may have given the topic new names, or taken some from it
	// Awaited is the index after Last if the topic Waits and a route sent its backlog after the edit, and otherwise 0.
	// No later edit may stop those messages while the others go on, or they would arrive after newer ones.
	Awaited uint64
	// Names is an MQTT filter that matches all names that the topic has stored or may now store. "" stands for any name.
	Names string
}

// sharesNames reports whether an MQTT name can be in the topics of both posts.
func (p fencePost) sharesNames(o fencePost) bool {
	return p.Names == "" || o.Names == "" || filter.Overlaps(p.Names, o.Names)
}

// names returns fencePost.Names for a part whose topic may hold messages from before an edit.
func (s *fenceSet) names(p pattern.Part) string {
	former := ""
	if n := len(s.Fences); n > 0 {
		if i := s.Fences[n-1].index(p.Topic); i >= 0 {
			former = s.Fences[n-1][i].Names
		}
	}
	switch {
	case former == "" || p.Filter == "":
	case filter.Covers(former, p.Filter):
		return former
	case filter.Covers(p.Filter, former):
		return p.Filter
	}
	return ""
}

// fenceSet is immutable.
type fenceSet struct {
	Parts  []pattern.Part // the active ones after the last edit
	Fences []fence        // oldest first
}

// loadFences blocks on the store. If that fails, there are no fences.
func (o *Options) loadFences() *fenceSet {
	set := &fenceSet{}
	_ = o.Store.ScanValues(fencesKey, func(_ string, value []byte) bool { return json.Unmarshal(value, set) == nil })
	return set
}

// awaited implements route.Table.Awaited.
func (s *fenceSet) awaited(name edge.TopicName) (below uint64) {
	for _, f := range s.Fences {
		if i := f.index(name); i >= 0 {
			below = max(below, f[i].Awaited)
		}
	}
	return below
}

// addFence adds a fence if the MQTT filters of t differ from the last ones. No MQTT message may be stored meanwhile.
// It blocks on the store.
func (u *Uplink) addFence(t *route.Table) {
	last, layout := u.fences.Load(), &pattern.Layout{}
	if last == nil {
		last = u.opts.loadFences()
		u.fences.Store(last)
	}
	if len(t.Routes) > 0 {
		layout = cmp.Or(t.Routes[0].Layout, layout)
	}
	active := layout.Active()
	changed := slices.DeleteFunc(slices.Concat(last.Parts, active), func(p pattern.Part) bool {
		return slices.ContainsFunc(last.Parts, p.SameNames) && slices.ContainsFunc(active, p.SameNames)
	})
	if len(changed) == 0 {
		return
	}
	var f fence
	for _, p := range slices.Concat(layout.Parts, last.Parts, []pattern.Part{{Topic: pattern.Whole(changed[0].Topic)}}) {
		post := fencePost{Topic: p.Topic, Last: edge.Earliest, Names: last.names(p)}
		post.Waits = slices.ContainsFunc(changed, func(c pattern.Part) bool { return p.Filter == "" || filter.Overlaps(c.Filter, p.Filter) })
		topic, err := u.broker.Open(u.run, p.Topic, false)
		if errors.Is(err, edge.ErrTopicNotFound) || err == nil && nextIndex(topic) == 0 {
			post.Names = p.Filter
		}
		if err == nil {
			post.Last = topic.Ledgers().End()
			bindings, _ := u.cursors.Bindings(u.run, p.Topic) // the rescan retries and reports a failure
			if post.Waits && slices.ContainsFunc(bindings, func(b binding.Binding) bool { return b.Rule != nil }) {
				post.Awaited = nextIndex(topic)
			}
		}
		if f.index(p.Topic) < 0 {
			f = append(f, post)
		}
	}
	all := append(slices.Clip(last.Fences), f)
	u.fences.Store(&fenceSet{active, all})
	value, _ := json.Marshal(fenceSet{active, all[max(len(all)-maxSavedFences, 0):]}) // strings and numbers cannot fail
	if err := u.opts.putValue(u.run, fencesKey, value); err != nil {
		u.opts.Logger.Warn("after a restart, new MQTT messages may overtake the backlog of an edited route", "err", err)
	}
}

func (f fence) index(name edge.TopicName) int {
	return slices.IndexFunc(f, func(p fencePost) bool { return p.Topic == name })
}
