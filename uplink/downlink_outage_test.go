package uplink

import (
	"testing"
	"time"

	"wayside/edge/broker"
)

func TestDownlinkReportsAnOutageInWhichTheCloudMayHaveDeletedCommands(t *testing.T) {
	t.Parallel()

	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		connected, outage time.Duration
		isMoved           bool
		want              int64
	}{
		"eight days":                   {outage: 8 * day, isMoved: true, want: 1},
		"a year":                       {outage: 365 * day, isMoved: true, want: 1},
		"nothing is deleted":           {outage: 8 * day},
		"a move within the seven days": {connected: 30 * day, outage: 6 * day, isMoved: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := startFakeSource(t)
			cloud.publish(plainEntry("before"))
			clock, read := clockAt("2026-12-30 10:00")
			fx := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) {
				o.Clock = read
				o.Store = nil // the fixture sets its own
			})
			fx.eventually("all acknowledgements", cloud.allAcked)

			clock.Add(int64(c.connected.Seconds()))
			options := fx.up.opts
			fx.stop()
			clock.Add(int64(c.outage.Seconds()))
			cloud.locked(func() {
				cloud.entries = append(cloud.entries, sourceEntry{data: plainEntry("meanwhile")})
				if c.isMoved {
					cloud.acked[1] = true
				}
			})

			fx.store = fx.store.Reopen()
			fx.start(options)
			fx.downlinkStatus(hasSubscribed)
			fx.wantIncidents("commands_deleted", c.want)

			fx.restart(options)
			fx.downlinkStatus(hasSubscribed)
			fx.wantIncidents("commands_deleted", 0)
		})
	}
}

func TestDownlinkTakesNoStepOfTheClockForAnOutage(t *testing.T) {
	t.Parallel()
	cloud := startFakeSource(t)
	cloud.publish(plainEntry("before"))
	clock, read := clockAt("2026-12-30 10:00")
	fx := newDownlinkFixture(t, cloud.url(), "t", func(o *Options) {
		o.Clock = read
		o.Store = nil // the fixture sets its own
	})
	fx.eventually("all acknowledgements", cloud.allAcked)

	// The gateway boots with a clock that is behind, and subscribes before NTP answers.
	options := fx.up.opts
	fx.brokerOptions = func(o *broker.Options) {
		o.Boot = 1
		o.Clock = read
		o.SinceBoot = func() time.Duration { return time.Minute }
		o.Synchronized = func() bool { return read().Year() > 2026 }
	}
	fx.restart(options)
	fx.downlinkStatus(hasSubscribed)
	fx.stop()

	clock.Add(int64((8 * 24 * time.Hour).Seconds()))
	cloud.locked(func() {
		cloud.entries = append(cloud.entries, sourceEntry{data: plainEntry("meanwhile")})
		cloud.acked[1] = true
	})

	fx.store = fx.store.Reopen()
	fx.start(options)
	fx.downlinkStatus(hasSubscribed)
	fx.wantIncidents("commands_deleted", 0)
}
