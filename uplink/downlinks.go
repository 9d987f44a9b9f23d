package uplink

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/downlink"
	"wayside/uplink/internal/route"
)

// downlinkSet holds the workers of the downlinks. It is safe for concurrent use.
type downlinkSet struct {
	mu       sync.Mutex
	current  []*runningDownlink // in the order of the configuration; the slice is replaced, never modified
	stopping []*runningDownlink // removed or changed by a reload, and still storing their last entries
	stopped  api.DownlinkStatus // the incidents of the workers that have ended

	rejections downlink.Rejections
}

type runningDownlink struct {
	*downlink.Worker
	rule *route.DownlinkRule
	stop context.CancelFunc
	done chan struct{} // closed when the worker has ended
}

func (s *downlinkSet) workers() []*runningDownlink {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.current
}

func (s *downlinkSet) rules() (all []*route.DownlinkRule) {
	for _, w := range s.workers() {
		all = append(all, w.rule)
	}

	return all
}

// WritesTo reports whether a downlink stores its messages in a topic. u may be nil.
func (u *Uplink) WritesTo(name edge.TopicName) bool {
	return u != nil && slices.ContainsFunc(u.downlinks.workers(), func(w *runningDownlink) bool {
		return w.rule.Target == name
	})
}

// Subscribed returns the value of api.Record.Subscribed. It is empty with a schedule. It omits a downlink that the
// cloud refuses or that waits for a local cause, because health reports those while the link works.
func (u *Uplink) Subscribed() (topics []string) {
	if u.dataCap.HasSchedule() {
		return nil
	}

	for _, w := range u.downlinks.workers() {
		isShared := !strings.Contains(w.rule.From, "{edge}")
		hasDefaultName := w.rule.Subscription == api.DownlinkSubscription(u.opts.EdgeID)
		state := w.Status().State
		isBlocked := state == api.Refused || state == api.Waiting
		if isShared && hasDefaultName && !isBlocked {
			topics = append(topics, api.SubscribedName(w.rule.Source))
		}
	}

	return topics
}

// HasIncidentEnded reports whether an incident of Status.Problems, of this or an earlier process, no longer needs a
// person. That is true of rejected commands once their downlink has accepted one, or is removed. u may be nil.
func (u *Uplink) HasIncidentEnded(code, reason string) bool {
	id, isRejection := strings.CutPrefix(code+"/"+reason, rejectionIncident)
	if !isRejection {
		return false
	}

	hasID := func(d *route.DownlinkRule) bool { return d.MQTT != "" && downlink.RejectionID(d) == id }
	isRemoved := u == nil || !slices.ContainsFunc(u.downlinks.rules(), hasID)

	return isRemoved || u.downlinks.rejections.HasEnded(id)
}

// incidents returns the sums of the counters for health since the start, including those of removed downlinks.
func (s *downlinkSet) incidents() api.DownlinkStatus {
	s.mu.Lock()
	defer s.mu.Unlock()

	sum := s.stopped
	for _, w := range slices.Concat(s.current, s.stopping) {
		w.addIncidents(&sum)
	}

	return sum
}

func (w *runningDownlink) addIncidents(sum *api.DownlinkStatus) {
	status := w.Status()
	sum.DeadLetters += status.DeadLetters
	sum.InvalidCommands += status.InvalidCommands
	sum.WithoutSchema += status.WithoutSchema
	sum.IncompleteReplays += status.IncompleteReplays
	sum.UnknownPositions += status.UnknownPositions
	sum.LongOutages += status.LongOutages
}

// SetDownlinks replaces Options.Downlinks while running. If any is invalid, it returns all errors and changes nothing.
//
// Unchanged downlinks are not interrupted. The others stop once the entries that they have received are stored and
// acknowledged, which SetDownlinks does not wait for. It blocks on the store, and must be called after Start.
func (u *Uplink) SetDownlinks(downlinks []Downlink) error {
	t, err := route.Parse(u.opts.EdgeID, nil, downlinks)
	if err != nil {
		return fmt.Errorf("uplink: %w", err)
	}

	edited := u.opts
	edited.FromBackup = false // a downlink that is added now has missed nothing
	edited.saveLastRun(u.run, t)
	u.runDownlinks(t)

	return nil
}

// StopDownlinks stops all downlinks ahead of Close. It blocks until the entries that they have received are stored and
// acknowledged, or ctx ends. SetDownlinks must not be called afterwards.
func (u *Uplink) StopDownlinks(ctx context.Context) {
	workers := u.downlinks.workers()
	for _, w := range workers {
		w.stop()
	}

	for _, w := range workers {
		select {
		case <-w.done:
		case <-ctx.Done():
		}
	}
}

// runDownlinks starts and stops workers so that those of t run. saveLastRun must have prepared t.
func (u *Uplink) runDownlinks(t *route.Table) {
	u.dataCap.SetHeadroom(u.opts.dataCapHeadroom(len(t.Downlinks)))
	s := &u.downlinks
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, w := range s.current {
		if !slices.ContainsFunc(t.Downlinks, w.rule.Equal) {
			w.stop()
			s.stopping = append(s.stopping, w)
		}
	}

	next := make([]*runningDownlink, len(t.Downlinks))
	for i, d := range t.Downlinks {
		if j := slices.IndexFunc(s.current, func(w *runningDownlink) bool { return w.rule.Equal(d) }); j >= 0 {
			next[i] = s.current[j]
		} else {
			next[i] = u.startDownlinkLocked(d)
		}
	}

	s.current = next
}

// startDownlinkLocked starts a worker. It subscribes after the stopping workers of the same cloud topic have sent
// their last acknowledgements, so that it continues at their position.
func (u *Uplink) startDownlinkLocked(d *route.DownlinkRule) *runningDownlink {
	s := &u.downlinks
	cfg := *u.downlinkConfig
	w := &runningDownlink{Worker: downlink.NewWorker(d, u.opts.Clock()), rule: d, done: make(chan struct{})}
	cfg.Context, w.stop = context.WithCancel(u.run)
	earlier := slices.DeleteFunc(slices.Clone(s.stopping), func(o *runningDownlink) bool {
		return o.rule.Source != d.Source
	})
	u.wg.Go(func() {
		defer close(w.done)

		for _, o := range earlier {
			<-o.done
		}

		if ready := u.opts.DownlinksReady; ready != nil {
			select {
			case <-ready:
			case <-cfg.Context.Done():
			}
		}

		w.Run(&cfg)
		s.mu.Lock()
		defer s.mu.Unlock()

		if i := slices.Index(s.stopping, w); i >= 0 {
			s.stopping = slices.Delete(s.stopping, i, i+1)
			w.addIncidents(&s.stopped)
		}
	})

	return w
}
