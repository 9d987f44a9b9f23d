package uplink

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/priority"
	"wayside/wire/pulsarpb"
)

// remap restarts the gateway after a crash, with the given topic for the names below a/ and for all others.
func (fx *mqttFixture) remap(mapped, others string, routes ...Route) {
	fx.layout = &pattern.Layout{On: true, Default: mustName(fx.t, others)}
	if mapped != others {
		fx.layout.Mappings = []pattern.Mapping{{Filter: "a/#", Topic: mustName(fx.t, mapped)}}
	}

	fx.crash(routes...)
}

// sendMapped stores n messages with a name, numbered from first on, in the topic that the name is mapped to.
func (fx *mqttFixture) sendMapped(name string, first, n int) {
	fx.t.Helper()

	for i := range n {
		fx.put(fx.layout.Mapped(name)[0].Local, &pulsarpb.MessageMetadata{PartitionKey: &name}, edge.EntryMetadata{},
			[]byte(strconv.Itoa(first+i)))
	}
}

func TestNameKeepsItsOrderWhenItIsMappedToAnotherTopic(t *testing.T) {
	t.Parallel()
	const perStep = 20

	for name, steps := range map[string][][2]string{
		"a new mapping":   {{"mapped", "mqtt"}, {"mqtt", "mqtt"}},
		"another topic":   {{"other", "other"}, {"mqtt", "mqtt"}},
		"back and forth":  {{"mapped", "mqtt"}, {"mqtt", "mqtt"}, {"mapped", "mqtt"}, {"mqtt", "mapped"}},
		"a further crash": {{"mapped", "mqtt"}, {"mapped", "mqtt"}, {"mqtt", "mapped"}, {"mqtt", "mapped"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			all := Route{MQTT: "#", To: "out"}
			fx := newMQTTFixture(t, all)
			fx.setPaused("", true)
			fx.sendMapped("a/1", 0, perStep)

			for i, topics := range steps {
				fx.remap(topics[0], topics[1], all)
				fx.sendMapped("a/1", (i+1)*perStep, perStep)
			}

			fx.setPaused("", false)
			fx.expect("out", (len(steps)+1)*perStep)
		})
	}
}

func TestOtherNamesDoNotWaitForTheBacklogOfAFormerMapping(t *testing.T) {
	t.Parallel()
	routes := []Route{{Name: "a", MQTT: "a/#", To: "out"}, {Name: "b", MQTT: "b/#", To: "out"}}
	fx := newMQTTFixture(t)
	fx.remap("mapped", "mqtt", routes...)
	fx.setPaused("b", true)
	fx.sendMapped("b/1", 1, 1)

	fx.remap("other", "mqtt", routes...)
	fx.sendMapped("a/1", 0, 1)
	fx.expect("out", 1)
}

// A client that still names the former topic creates it again.
func TestQueueDoesNotWaitForAFormerTopicThatIsCreatedAgain(t *testing.T) {
	t.Parallel()
	all := Route{MQTT: "#", To: "out"}

	for name, topics := range map[string][2]string{"a mapping": {"mapped", "mqtt"}, "all names": {"mapped", "mapped"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fx := newMQTTFixture(t)
			fx.remap(topics[0], topics[1], all)
			fx.remap("mqtt", "mqtt", all)
			fx.up.copiers.stop()

			var current *plan.Plan
			for _, c := range fx.up.copiers.all() {
				if c.Plan.Active() {
					current = &c.Plan
				} else {
					fx.up.copiers.run(t.Context(), c) // returns at once, because its source is missing
				}
			}

			fx.topic("mapped")
			if fx.up.drainOrder.awaitsRemapped(t.Context(), current.Queue(priority.Normal), current.Last().Number) {
				t.Error("the queue waits for a copier that has ended")
			}
		})
	}
}

func TestRemappedNameWaitsForACopierThatFails(t *testing.T) {
	t.Parallel()
	all := Route{MQTT: "#", To: "out"}
	fx := newMQTTFixture(t, all)
	fx.setPaused("", true)

	// A terminated queue refuses the copies.
	queue := fx.up.copiers.all()[0].Plan.Queue(priority.Normal)
	if _, err := fx.broker.Terminate(t.Context(), queue); err != nil {
		t.Fatal(err)
	}

	fx.sendMapped("a/1", 0, 1)
	fx.remap("mapped", "mqtt", all)
	fx.sendMapped("a/1", 1, 1)
	fx.eventually("a failed copy", func() bool { return fx.up.copiers.find(queue).failure.Load() != nil })

	fx.setPaused("", false)
	fx.cloud.until(t, "the new queue to wait", func() bool {
		return slices.ContainsFunc(fx.up.Status().Topics, func(s TopicStatus) bool {
			return s.Sent > 0 || strings.Contains(s.Reason, "waits for the backlog")
		})
	})
	fx.holds("out", "")

	if err := fx.broker.Delete(t.Context(), queue, true); err != nil {
		t.Fatal(err)
	}

	fx.expect("out", 2)
}
