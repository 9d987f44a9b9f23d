package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/golang-jwt/jwt/v5"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/admin"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

const looksOften = "topics.backlog_check_interval=100ms"

// CK-01: setting the date kicks all clients for their silence. These stay idle through a round of
// the broker's PINGs, 56 years after they last spoke.
func TestBuiltFieldCK01SettingTheDateDropsNobody(t *testing.T) {
	t.Parallel()
	clock := newWallClock(t)
	g := &guarded{testBroker: clock.launch(t.TempDir(), sets(looksOften)...).testBroker}
	var idle []*wiretest.Peer
	for range 5 {
		p, _ := g.dial("")
		idle = append(idle, p)
	}
	c := g.official()
	s, p := consumerOf(t, c, "t", "s"), producerOf(t, c, pulsarProducer("t"))
	for i, ahead := range []time.Duration{6 * time.Hour, -6 * time.Hour, 56 * 365 * 24 * time.Hour} {
		clock.set(ahead)
		cmdtest.Eventually(t, "the step is noticed", func() bool { return g.figure("wayside_clock_steps_total") > float64(i) })
		publish(t, p, "meanwhile")
		take(t, s, 1)
	}
	for _, p := range idle {
		if got, err := p.Next(); err != nil || got.GetType() != pulsarpb.BaseCommand_PING {
			t.Fatalf("an idle client gets %v, %v", got, err)
		}
		if got := g.tell(p, &pulsarpb.CommandPing{}); !strings.HasPrefix(got, "PONG") {
			t.Error(got)
		}
	}
}

// CK-09: a clock that is ten days behind passes for sane, and tokens are judged by it.
func TestBuiltFieldCK09AClockBehindIsNamed(t *testing.T) {
	t.Parallel()
	const tenDays = 240 * time.Hour
	clock, dir, secret := newWallClock(t), t.TempDir(), filepath.Join(t.TempDir(), "secret")
	cmdtest.WriteFile(t, secret, testSecret)
	args := sets(looksOften, "auth.enabled=true", "auth.token.secret_key_file="+secret)
	clock.set(tenDays)
	first := clock.launch(dir, args...)
	cmdtest.Eventually(t, "the clock is trusted", func() bool { return first.figure("wayside_clock_trusted") == 1 })
	awaitTimeSaved(t, first.testBroker, clock, tenDays)
	first.end()
	clock.set(0)
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "pump", "nbf": time.Now().Add(tenDays - time.Minute).Unix()}).SignedString(testSecret)
	g := &guarded{clock.launch(dir, args...).testBroker, map[string]string{"pump": token}}
	g.dial("pump")
	if why := fmt.Sprint(g.logged("client refused: authentication failed")); !strings.Contains(why, "the clock here is behind") {
		t.Error(why)
	}
	if behind := g.figure("wayside_clock_behind_seconds"); !host.ClockSynchronized() && behind < (tenDays-time.Hour).Seconds() { // else the kernel vouches for it
		t.Errorf("%v s behind", behind)
	}
	clock.set(tenDays)
	if _, answer := g.dial("pump"); !strings.HasPrefix(answer, "CONNECTED") {
		t.Error(answer)
	}
}

// awaitTimeSaved waits until b has checked its clock, which is set to offset. The first check
// queues the time for saving, and a clean stop commits it. A step that is too small to make the
// clock untrusted makes the check visible.
func awaitTimeSaved(t *testing.T, b *testBroker, clock *wallClock, offset time.Duration) {
	t.Helper()
	clock.set(offset + 10*time.Second)
	cmdtest.Eventually(t, "the broker has checked its clock", func() bool { return b.figure("wayside_clock_steps_total") > 0 })
}

// A first start in 1970 serves, says why nothing leaves, and sends with the right times once it has them.
func TestBuiltStartsWithoutAClock(t *testing.T) {
	t.Parallel()
	cloud, clock := provided(t, "WAYSIDE_PULSAR"), newWallClock(t)
	there := consumerOf(t, clientOf(t, cloud), "timeless", "s")
	clock.lose()
	b := clock.launch(t.TempDir(), sets(looksOften, "uplink.url="+cloud, "uplink.routes=[{from: timeless}]")...)
	b.answers("PUT /admin/v2/persistent/public/default/timeless", 204, "")
	b.answers(`POST /admin/v2/persistent/public/default/timeless/wayside/messages {"payload":"early"}`, 200, "")
	published := time.Now()
	cmdtest.Eventually(t, "status says why", func() bool { _, text := b.get(admin.StatusPath); return strings.Contains(text, "waiting for time") })
	clock.set(0)
	var m pulsar.ConsumerMessage
	select {
	case m = <-there.Chan():
	case <-time.After(cmdtest.Timeout):
		t.Fatal("nothing arrives")
	}
	if m.EventTime().Sub(published).Abs() > cmdtest.Timeout {
		t.Errorf("published at %v, it tells %v", published, m.EventTime())
	}
}

// A clock that was ahead and is corrected while the broker is stopped can be vouched for, for good.
func TestBuiltACorrectedClockIsTrusted(t *testing.T) {
	t.Parallel()
	const years = 10 * 365 * 24 * time.Hour
	clock, dir := newWallClock(t), t.TempDir()
	args := sets(looksOften, "uplink.url="+provided(t, "WAYSIDE_PULSAR"), "uplink.routes=[{from: t, to: corrected}]")
	clock.set(years)
	b := clock.launch(dir, args...)
	awaitTimeSaved(t, b.testBroker, clock, years)
	b.end()
	clock.set(0)
	b = clock.launch(dir, args...)
	b.pour(1, 1)
	if !host.ClockSynchronized() {
		command(t, "", "status", "--admin", b.admin).want(t, exit.Failure, "wayside clock trust", anything)
	}
	command(t, "", "clock", "trust", "--admin", b.admin).want(t, exit.OK, "believed", "")
	cmdtest.Eventually(t, "it is in the cloud", func() bool { return b.figure("wayside_uplink_sent_total") == 1 })
	b.end()
	if b = clock.launch(dir, args...); b.figure("wayside_clock_trusted") != 1 {
		t.Error("the next start doubts again")
	}
	clock.lose()
	command(t, "", "clock", "trust", "--admin", b.admin).want(t, exit.Failure, "", "clock is before")
}
