package rules

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
)

func TestChangedRuleKeepsOnlyCompatibleState(t *testing.T) {
	t.Parallel()
	h := startHarness(t, sums)
	h.publish("in", "1")
	h.processed(1)
	if err := reloadManager(h.m, []engine.Rule{{Name: "r", From: "in", To: "in"}}); err == nil {
		t.Fatal("a loop was accepted")
	}

	changed := sums
	changed.Where = "value < 100"
	h.reload(changed)
	h.publish("in", "2", "100")
	h.processed(3)
	h.expect("out")
	changed.Key = "'k'"
	changed.To = "other"
	h.reload(changed)
	h.expect("out", "3")
	h.publish("in", "4")
	h.advance(2 * time.Minute)
	h.expect("other", "4")
}

func TestRuleChangedDuringACrashReplaysWithTheOldText(t *testing.T) {
	t.Parallel()
	h := startHarness(t, positive)
	h.publish("in", "-1", "2")
	h.expect("out", "2")
	h.crash()
	h.options.Rules = []engine.Rule{{Name: "r", From: "in", To: "other", Where: "value < 0"}}
	h.open()
	h.publish("in", "3", "-4")
	h.m.Start(h.broker)
	h.expect("other", "-4")
	h.expect("out", "2")
}

func TestReloadReplacesAnUnusableTarget(t *testing.T) {
	t.Parallel()
	h := startHarness(t, copyAll)
	h.check(h.broker.CreatePartitions(t.Context(), h.name("out"), 2))
	h.publish("in", "1")
	if s := h.inState(api.Failing); !strings.Contains(s.Reason, "partitioned") {
		t.Errorf("reason %q", s.Reason)
	}

	h.reload(engine.Rule{Name: "r", From: "in", To: "other"})
	h.expect("other", "1")
	h.processed(1)
}

func TestRemovedRuleClosesItsWindowsAndLeavesNothing(t *testing.T) {
	t.Parallel()
	elsewhere := sums
	elsewhere.From = "in2"
	for name, remove := range map[string]func(h *harness){
		"reload":        func(h *harness) { h.reload() },
		"other source":  func(h *harness) { h.reload(elsewhere) },
		"while stopped": func(h *harness) { h.stop(); h.options.Rules = nil; h.start() },
		"after a crash": func(h *harness) { h.crash(); h.options.Rules = nil; h.start() },
		"interrupted": func(h *harness) {
			h.setFull("out", true)
			h.reload()
			h.inState(api.Held)
			h.crash()
			h.start()
			h.setFull("out", false)
		},
		"scan during shutdown": func(h *harness) {
			h.setFull("out", true)
			h.reload()
			h.inState(api.Held)
			h.check(h.m.Close(h.Context()))
			h.m.scan() // the watcher may be woken by the workers that stop
			h.stop()
			h.start()
			h.setFull("out", false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := startHarness(t, sums)
			h.publish("in", "1")
			h.advance(time.Minute)
			h.publish("in", "2", "3")
			h.expect("out", "1")
			h.processed(3)
			producer := h.topic("out").Stats().Publishers[0].Name
			remove(h)
			h.unsubscribed("in", "r")
			h.expect("out", "1", "5")
			h.eventually("the rule to be forgotten", func() bool {
				known := false
				h.check(h.store.ScanValues(keyRules, func(_ string, value []byte) bool {
					known = strings.Contains(string(value), `"in"`)
					return false
				}))

				return !known && h.topic("out").StoredSequence(producer) < 0
			})
		})
	}
}

func TestRemovedRuleThatIsHeldCanBeDiscarded(t *testing.T) {
	t.Parallel()
	h := startHarness(t, copyAll)
	h.setFull("out", true)
	h.publish("in", "1")
	h.inState(api.Held)
	h.reload()
	h.status("advice", func(s api.Rule) bool {
		return strings.Contains(s.Reason, "subscriptions delete --force persistent://public/default/in "+subscription)
	})
	h.eventually("the deletion", func() bool {
		return h.topic("in").Subscriptions().Delete(t.Context(), subscription, true) == nil
	})
	h.logged("its last outputs are lost")
	h.eventually("no status", func() bool { return len(h.m.Status()) == 0 })
}

func TestFailedCheckpointKeepsOldResultsFromTheNewTarget(t *testing.T) {
	t.Parallel()
	h := startHarness(t, sums)
	h.publish("in", "1")
	h.processed(1)
	h.store.failCursors.Store(true)
	changed := sums
	changed.Key = "'k'"
	changed.To = "other"
	h.reload(changed)
	h.inState(api.Failing)
	h.store.failCursors.Store(false)
	h.publish("in", "20")
	h.advance(2 * time.Minute)
	h.expect("other", "20")
	h.expect("out", "1")
}

// startWithManySources runs a rule on more existing topics than fit into memory, and returns their names.
func startWithManySources(t *testing.T) (h *harness, sources []string) {
	h = newHarness(t)
	h.brokerOptions = func(o *broker.Options) {
		o.Memory = memory.NewLimiter(4 << 20)
		o.MaxMessageSize = 64 << 10
	}
	h.start()

	for i := range h.broker.Memory().Forwarding().Limit()/workerBytes + 10 {
		sources = append(sources, fmt.Sprintf("in%03d", i))
		h.topic(sources[i])
	}

	h.reload(engine.Rule{Name: "r", From: "in*", To: "out"})
	h.inState(api.WaitingForMemory)

	return h, sources
}

func TestManySourcesLeaveMemoryForARoutedTarget(t *testing.T) {
	t.Parallel()
	h, sources := startWithManySources(t)
	h.publish(sources[0], "1")
	h.expect("out", "1")
}

func TestSourcesWithoutMemoryHaveASubscriptionUntilTheRuleIsRemoved(t *testing.T) {
	t.Parallel()
	h, sources := startWithManySources(t)
	for _, source := range sources {
		h.eventually("a subscription in "+source, func() bool {
			return slices.Contains(h.topic(source).Subscriptions().Names(), subscription)
		})
	}

	h.reload()

	for _, source := range sources {
		h.unsubscribed(source, "r")
	}

	h.eventually("the removal to end", func() bool {
		h.m.reloadMu.Lock()
		defer h.m.reloadMu.Unlock()

		return len(h.m.removed) == 0
	})
}

func TestDroppedInputIsCountedWhileItsSourceHasNoMemory(t *testing.T) {
	t.Parallel()
	h, sources := startWithManySources(t)
	var waiting string

	h.m.mu.Lock()
	for _, source := range sources {
		isSource := func(key workerKey) bool { return key.source.Local == source }
		if !slices.ContainsFunc(slices.Collect(maps.Keys(h.m.workers)), isSource) {
			waiting = source
		}
	}

	h.m.mu.Unlock()
	h.eventually("a subscription", func() bool { return h.topic(waiting).Subscriptions().Has(subscription) })

	h.publish(waiting, "1", "2")
	h.topic(waiting).Retention().DropOldest(math.MaxInt32, "dropped")
	h.status("dropped input", func(s api.Rule) bool { return s.Dropped == 2 && s.State == api.WaitingForMemory })

	h.publish(waiting, "3")
	h.check(h.topic(waiting).Subscriptions().SkipAll(h.Context(), subscription))
	h.status("skipped input", func(s api.Rule) bool { return s.Dropped == 3 })

	h.reload(engine.Rule{Name: "r", From: waiting, To: "out"})
	h.publish(waiting, "4")
	h.expect("out", "4")
	h.status("no loss counted twice", func(s api.Rule) bool { return s.Dropped == 3 })
}

func TestMissingNamespaceOfATargetComesWithAdvice(t *testing.T) {
	t.Parallel()
	h := startHarness(t, engine.Rule{Name: "r", From: "in", To: "no/such/out"})
	h.publish("in", "1")
	if s := h.inState(api.Failing); !strings.Contains(s.Reason, "list it under namespaces") {
		t.Errorf("reason %q", s.Reason)
	}
}

func TestRuleReactsUnlessItsWindowLeavesTimeForLateInput(t *testing.T) {
	t.Parallel()
	h := startHarness(t, positive)
	source := edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: "in"}
	if !h.m.ReactsTo(source, "k") {
		t.Error("a rule without a window does not react")
	}

	for grace, want := range map[time.Duration]bool{0: true, time.Second: true, engine.DefaultGrace: false} {
		r := sums
		r.Window = new(*sums.Window)
		r.Window.Grace = grace
		h.reload(r)
		if got := h.m.ReactsTo(source, "k"); got != want {
			t.Errorf("with a grace of %v: got %v, want %v", grace, got, want)
		}
	}
}
