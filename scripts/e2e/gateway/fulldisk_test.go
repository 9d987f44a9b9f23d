package gateway

import (
	"context"
	"net/http"
	"syscall"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/api"
	"wayside/scripts/e2e/harness"
)

const (
	// maintenanceRound is longer than the interval at which the broker enforces its limits on space.
	maintenanceRound = 6 * time.Second
	keptSubscription = "persistent/noise/local/data/subscription/kept"
)

// backlogCounts has the numbers of messages that wait for absent clients, and of those that queues have lost.
type backlogCounts struct{ queued, droppedFromQueues, subscribed int64 }

func (s *site) countBacklogs() backlogCounts {
	var status struct{ Sections struct{ MQTT api.Status } }
	var stats struct {
		Subscriptions map[string]struct{ MsgBacklog int64 }
	}
	s.check(s.admin(http.MethodGet, "wayside/status", "", &status))
	s.check(s.admin(http.MethodGet, "persistent/noise/local/data/stats", "", &stats))
	mqtt := &status.Sections.MQTT

	return backlogCounts{mqtt.QueuedMessages, mqtt.Dropped.QueueFull, stats.Subscriptions["kept"].MsgBacklog}
}

// leaveBacklogs publishes up to n messages of 16 KiB each for an absent MQTT session and for an absent Pulsar consumer.
// It stops early if the broker has no room for them.
func (a *actor) leaveBacklogs(n int) {
	a.abandon(1, func(int) script {
		return script{mqttFrame(persistentSession(a.user, "kept")), mqttFrame(subscribePacket("data/kept", 1))}
	})
	if err := a.admin(http.MethodPut, keptSubscription, "", nil); err != nil {
		a.logf("no subscription: %v", err)
	}

	to := target{topic: "noise/local/data", mqtt: "data/kept"}
	payload := a.payload(16 << 10)
	for _, p := range []protocol{mqttProtocol(), pulsarProtocol()} {
		c, err := a.open(p.listener, p.producer(a.user, to))
		if err != nil {
			continue
		}

		for i := 0; i < n && err == nil; i++ {
			_ = c.SetDeadline(time.Now().Add(patience))
			err = c.call(p.message(a.user, to, i, payload))
		}

		c.Close()
	}
}

// checkBacklogsOnFullDisk lets another program fill the disk while no client publishes, and calls meanwhile. It
// checks that all backlogs remain.
func (a *actor) checkBacklogsOnFullDisk(meanwhile func()) {
	before := a.countBacklogs()
	free := a.takeDisk()
	defer free()

	meanwhile()
	if after := a.countBacklogs(); after != before {
		a.failf("a full disk has changed the backlogs from %+v to %+v", before, after)
	}

	a.logf("backlogs on the full disk: %+v", before)
}

// checkFullDisk is the last step of a site with a small disk. It runs alone, so that no loss has another cause.
func (s *site) checkFullDisk() {
	if s.diskMiB == 0 {
		return
	}

	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()

	a := newActor(ctx, s, maxSteps-1, step{})
	a.leaveBacklogs(s.diskMiB * 12) // each takes about a fifth of the disk
	pause(ctx, maintenanceRound)    // the new messages may displace others
	a.checkBacklogsOnFullDisk(func() { pause(ctx, maintenanceRound) })
	_ = s.admin(http.MethodDelete, keptSubscription, "", nil) // it may have been refused
	a.abandon(1, func(int) script {
		connect := persistentSession(a.user, "kept")
		connect.CleanStart = true
		return script{mqttFrame(connect)}
	})
}

func TestBuiltFullDiskDeletesNoBacklog(t *testing.T) {
	harness.BothWays(t, testFullDiskDeletesNoBacklog)
}

func testFullDiskDeletesNoBacklog(t *testing.T, sdCard bool) {
	const messages = 2500
	s := startSite(t, settings{quotaMiB: 1024, diskMiB: 512, whenFull: "drop-oldest", sdCard: sdCard},
		clouds{}.start(t))
	a := newActor(t.Context(), s, 0, step{})
	a.leaveBacklogs(messages)
	harness.Eventually(t, "all messages are queued", func() bool {
		return s.countBacklogs() == backlogCounts{messages, 0, messages}
	})
	a.checkBacklogsOnFullDisk(func() {
		pause(a.ctx, maintenanceRound)
		s.restart(syscall.SIGKILL)
		pause(a.ctx, maintenanceRound)
	})
}
