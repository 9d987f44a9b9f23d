package uplink

import (
	"fmt"
	"testing"
)

func TestResendOfAFirstSendIsCountedOnlyWithoutDeduplication(t *testing.T) {
	t.Parallel()

	for noDedup, want := range map[bool]int64{false: 0, true: 3} {
		t.Run(fmt.Sprint("noDedup=", noDedup), func(t *testing.T) {
			t.Parallel()
			fx := newFixture(t, patient)
			fx.cloud.set(func() {
				fx.cloud.noDedup = noDedup
				fx.cloud.writeOnly = true
			})

			await := fx.cloud.answer(t, answerLoss)
			fx.batch("in-a", 0, 3)
			await()
			fx.cloud.reconnect()
			fx.awaitDrained("in-a")

			fx.batch("in-a", 3, 4) // the check precedes its send
			if s := fx.awaitDrained("in-a"); s.Repeated != want || fx.hasProblem("uplink_no_deduplication") {
				t.Errorf("%d repeated, want %d and no warning yet", s.Repeated, want)
			}
		})
	}
}

func TestDeduplicationWarningFollowsTheCloudWithoutAReconnect(t *testing.T) {
	t.Parallel()
	fx := newFixture(t, func(o *Options) {
		patient(o)
		o.DedupCheckInterval = 0
	})

	fx.cloud.set(func() { fx.cloud.noDedup = true })

	for i := range 2 {
		fx.batch("in-a", i, i+1)
		fx.awaitDrained("in-a")
	}

	fx.eventually("the warning", func() bool { return fx.hasProblem("uplink_no_deduplication") })

	fx.cloud.set(func() { fx.cloud.noDedup = false })
	fx.batch("in-b", 0, 1) // another topic of the namespace
	fx.eventually("the end of the warning", func() bool { return !fx.hasProblem("uplink_no_deduplication") })
	fx.expect("out-a", 2)
}
