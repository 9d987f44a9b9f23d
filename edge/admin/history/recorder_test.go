package history

import (
	"fmt"
	"io"
	"log/slog"
	"math"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"wayside/edge"
	"wayside/edge/clock"
)

// device simulates a machine with a broker. It is also the history's file.
type device struct {
	*Recorder
	now         clock.Timestamp
	sample      Sample
	lastRunning time.Time
	file        [FileSize]byte
	writes      int
	writeErr    error
}

var epoch = time.Date(2026, 6, 1, 12, 0, 0, 0, time.UTC)

func newDevice(wall time.Time) *device {
	d := &device{}
	d.reboot(wall, true)
	return d
}

func (d *device) ReadAt(b []byte, at int64) (int, error) {
	if n := copy(b, d.file[at:]); n < len(b) {
		return n, io.EOF
	}

	return len(b), nil
}

func (d *device) WriteAt(b []byte, at int64) (int, error) {
	if d.writes++; d.writeErr != nil {
		b = b[:len(b)/2]
	}

	return copy(d.file[at:at+slotSize], b), d.writeErr
}

func (d *device) Sync() error { return nil }

func (d *device) start() {
	d.sample = Sample{Link: LinkUp, ClockTrusted: d.sample.ClockTrusted, FreeBytes: 1e6, LimitedBy: LimitQuota}
	d.Recorder = Open(Options{
		Sample: func() Sample { return d.sample }, Now: func() clock.Timestamp { return d.now },
		File: d, LastRunning: d.lastRunning, Version: "v", Logger: slog.New(slog.DiscardHandler),
	})
}

func (d *device) reboot(wall time.Time, trusted bool) {
	d.now = clock.Timestamp{Wall: wall.UnixMilli(), Up: 5000, Boot: d.now.Boot + 1}
	d.sample.ClockTrusted = trusted
	d.start()
}

func (d *device) sleep(span time.Duration) {
	d.now.Wall += span.Milliseconds()
	d.now.Up += span.Milliseconds()
}

// run receives messages of 100 bytes for a time, and forwards them if the link is up.
func (d *device) run(span time.Duration, perTick int64) {
	for range span / (15 * time.Second) {
		d.sleep(15 * time.Second)
		s := &d.sample
		s.In = s.In + perTick
		s.WrittenBytes = s.WrittenBytes + 100*perTick
		s.Backlog = s.Backlog + perTick
		if s.Link == LinkUp {
			s.Forwarded = s.Forwarded + s.Backlog
			s.Backlog = 0
		}

		s.StoredBytes = 100 * s.Backlog
		d.Tick()
	}
}

func (d *device) setLink(link Link) {
	d.sample.Link = link
	d.sample.LinkReason = "no route"
	d.Tick()
}

// wantEvents compares the events of a day, oldest first, with prefixes of "time kind count text".
func (d *device) wantEvents(t *testing.T, want ...string) {
	t.Helper()
	r, _ := d.Report("24h")
	var got []string
	for _, e := range slices.Backward(r.Events) {
		got = append(got, fmt.Sprint(e.Time.Format(time.TimeOnly), " ", e.Kind, " ", e.Count, " ", e.Text))
	}

	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got the events\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// received returns the messages of a range in the steps that start in [from, to).
func (d *device) received(name string, from, to time.Time) (sum int64, steps int) {
	r, _ := d.Report(name)
	for i, n := range r.In {
		if at := r.End - int64(len(r.In)-i)*r.StepSeconds; n != nil && at >= from.Unix() && at < to.Unix() {
			sum = sum + *n
			steps = steps + 1
		}
	}

	return sum, steps
}

func TestOutageAndDrainAreVisible(t *testing.T) {
	d := newDevice(epoch.Add(7 * time.Second)) // samples fall within steps
	d.run(time.Minute, 31)
	d.setLink(LinkDown)
	d.run(2*time.Minute, 31)
	d.setLink(LinkUp)
	d.run(time.Minute, 31)
	d.wantEvents(t, "12:00:07 start", "12:01:07 outage 1 the uplink is down: no route",
		"12:03:07 recovered 1 the uplink recovered after 2m0s")
	r, _ := d.Report("1h")
	var links string
	var peak int64
	for i, link := range r.Link {
		if link != nil {
			links = links + string(*link)[:1]
			peak = max(peak, *r.Backlog[i])
		}
	}

	if links != "uuuuddddddddduuuu" || peak != 8*31 || *r.Backlog[len(r.Backlog)-1] != 0 {
		t.Errorf("got the link %s and a peak backlog of %d", links, peak)
	}

	for _, r := range ranges {
		if sum, _ := d.received(r.name, epoch, epoch.Add(time.Hour)); sum != 16*31 {
			t.Errorf("%s has %d messages, want %d", r.name, sum, 16*31)
		}
	}
}

func TestOutageContinuesAcrossRestart(t *testing.T) {
	d := newDevice(epoch)
	d.setLink(LinkDown)
	d.run(time.Minute, 1)
	d.Close()
	d.sleep(time.Hour)
	d.start()
	d.wantEvents(t, "12:00:00 start", "12:00:00 outage", "12:01:00 stop",
		"13:01:00 start 1 Wayside v started after a gap of 1h0m0s",
		"13:01:00 recovered 1 the uplink recovered after 1h1m0s")
}

func TestSavesOnlyAfterActivityAndAtMostEveryTenMinutes(t *testing.T) {
	d := newDevice(epoch)
	if d.run(24*time.Hour, 0); d.writes != 1 {
		t.Errorf("%d writes on an idle day, want only that of the start", d.writes)
	}

	if d.run(time.Hour, 5); d.writes != 1+6 {
		t.Errorf("%d writes in a busy hour, want 6", d.writes-1)
	}

	if d.run(time.Hour, 0); d.writes != 1+7 {
		t.Errorf("%d writes after the activity, want 1", d.writes-7)
	}
}

func TestCrashLeavesAnEventAndAGap(t *testing.T) {
	d := newDevice(epoch)
	d.run(15*time.Minute, 1) // saved after 1 and 11 minutes
	d.reboot(epoch.Add(30*time.Minute), true)
	d.wantEvents(t, "12:00:00 start", "12:11:00 crash",
		"12:30:00 start 1 Wayside v started after a gap of at most 19m0s")
	if _, steps := d.received("1h", epoch.Add(12*time.Minute), epoch.Add(30*time.Minute)); steps != 0 {
		t.Errorf("the gap has %d steps", steps)
	}
}

func TestCrashIsDatedByTheLastStoredMessage(t *testing.T) {
	d := newDevice(epoch)
	d.run(time.Minute, 1) // saved
	d.setLink(LinkDown)
	d.run(9*time.Minute, 1)
	d.lastRunning = epoch.Add(10 * time.Minute)
	d.sleep(15 * time.Second)
	d.start()
	d.wantEvents(t, "12:00:00 start", "12:10:00 crash", "12:10:15 start 1 Wayside v started after a gap of at most 15s")
	if _, steps := d.received("1h", epoch.Add(75*time.Second), d.lastRunning); steps != 0 {
		t.Errorf("the time that was not saved has %d steps, which claim a state of the uplink", steps)
	}
}

func TestIdleTimeBeforeACrashIsNoGap(t *testing.T) {
	d := newDevice(epoch)
	d.run(5*time.Hour, 0)
	d.lastRunning = epoch.Add(5 * time.Hour)
	d.reboot(d.lastRunning.Add(time.Minute), true)
	d.wantEvents(t, "12:00:00 start", "17:00:00 crash", "17:01:00 start")
	if _, steps := d.received("24h", epoch, d.lastRunning); steps != 60 {
		t.Errorf("the idle time has %d steps, want 60", steps)
	}
}

func TestHistoryMovesToTheCorrectedTime(t *testing.T) {
	for name, wrong := range map[string]time.Time{
		"1970":     time.UnixMilli(5000),
		"restored": epoch.Add(10 * time.Minute),
		"ahead":    epoch.AddDate(9, 0, 0),
	} {
		t.Run(name, func(t *testing.T) {
			d := newDevice(epoch)
			d.run(10*time.Minute, 1)
			d.Close()
			d.reboot(wrong, false) // really at 14:00
			d.run(5*time.Minute, 100)
			d.Close()
			d.start()
			d.run(5*time.Minute, 100)
			if sum, _ := d.received("1h", time.Unix(-3600, 0), wrong.Add(time.Hour)); name != "ahead" && sum != 4040 {
				t.Errorf("with the wrong clock, the last hour has %d messages, want 4040", sum)
			}

			d.now.Wall = epoch.Add(130 * time.Minute).UnixMilli()
			d.wantEvents(t, "12:00:00 start", "12:10:00 stop",
				"14:00:00 start 1 Wayside v started after a gap of 1h50m0s", "14:05:00 stop",
				"14:05:00 start", "14:10:00 clock")
			before, _ := d.received("24h", epoch.Add(-5*time.Minute), epoch.Add(15*time.Minute))
			after, _ := d.received("24h", epoch.Add(115*time.Minute), epoch.Add(135*time.Minute))
			if before != 40 || after != 4000 {
				t.Errorf("got %d messages at 12:00 and %d at 14:00, want 40 and 4000", before, after)
			}
		})
	}
}

func TestBootWithoutACorrectClockKeepsItsPlace(t *testing.T) {
	d := newDevice(epoch)
	d.run(10*time.Minute, 1)
	d.Close()
	d.reboot(time.Unix(5, 0), false)
	d.run(5*time.Minute, 1)
	d.Close()
	d.reboot(epoch.Add(time.Hour), true)
	d.wantEvents(t, "12:00:00 start", "12:10:00 stop", "12:10:00 start", "12:15:00 stop", "13:00:00 start")
}

func TestRepetitionsAreCombined(t *testing.T) {
	d := newDevice(epoch)
	for i := range int64(100) {
		d.sample.Counters = []Counter{
			{Key: "k", Kind: KindDrop, Severity: edge.SeverityError, Text: fmt.Sprint("lost ", i), Total: 3 * (i + 1)},
		}
		if d.sample.Conditions = nil; i%2 == 1 {
			d.sample.Conditions.Add("flaps", edge.SeverityWarning, "again")
		}

		d.run(15*time.Second, 0)
	}

	d.wantEvents(t, "12:00:00 start", "12:00:15 drop 300 lost 99", "12:00:30 health 50 again")
}

func TestHealthEventsAreWholeClausesWithoutCodes(t *testing.T) {
	const finding = "the disk of the data directory is nearly full"
	d := newDevice(epoch)
	d.sample.Conditions.Add("disk_nearly_full", edge.SeverityWarning, "%s; %s", finding, strings.Repeat("advice ", 40))
	d.run(15*time.Second, 0)
	d.sample.Conditions = nil
	d.run(15*time.Second, 0)

	if r, _ := d.Report("1h"); r.Events[0].Text != "resolved: "+finding || r.Events[1].Text != finding {
		t.Errorf("got %+v", r.Events)
	}
}

func TestFloodEvictsOnlyItsOwnKind(t *testing.T) {
	d := newDevice(epoch)
	for i := range 1000 {
		d.Add(KindRefusal, edge.SeverityWarning, fmt.Sprint(i))
	}

	r, _ := d.Report("1h")
	if len(r.Events) != eventsPerKind+1 || r.Events[0].Text != "999" || r.Events[eventsPerKind].Kind != KindStart {
		t.Errorf("got %+v", r.Events)
	}
}

func TestLargestHistoryFitsInASlot(t *testing.T) {
	const big = math.MaxInt64
	h := state{}
	for i := range int64(400) {
		h.record(i*1_800_000, (i+1)*1_800_000, step{})

		for _, kind := range kinds {
			h.add(event{
				stamp:    stamp{at: maxTime},
				span:     maxTime,
				kind:     kind,
				severity: edge.SeverityError,
				count:    big,
				text:     strings.Repeat("x", 1000),
			})
		}
	}

	for _, steps := range h.steps {
		for i := range steps {
			steps[i] = step{stamp{at: int64(i%2) * maxTime}, big, big, big, big, 0}
		}
	}

	slot := h.encode()
	if _, err := decode(slot[headerSize:]); err != nil || len(slot) > slotSize {
		t.Errorf("got %d bytes for a slot of %d: %v", len(slot), slotSize, err)
	}
}

func TestTornWriteLosesOnlyThatSave(t *testing.T) {
	d := newDevice(epoch)
	d.run(2*time.Minute, 1)
	d.writeErr = syscall.ENOSPC
	d.run(30*time.Minute, 1)
	d.Close()
	d.writeErr = nil
	d.start()
	d.wantEvents(t, "12:00:00 start", "12:01:00 crash", "12:32:00 start")
}

func TestLingeringIsNotGrowth(t *testing.T) {
	d := newDevice(epoch)
	d.run(time.Hour, 150)

	for range 4 {
		d.sleep(15 * time.Second)
		s := &d.sample
		s.In = s.In + 150
		s.WrittenBytes = s.WrittenBytes + 15000
		s.StoredBytes = s.StoredBytes + 15000
		s.TransientBytes = s.StoredBytes
		d.Tick()
	}

	if f, _ := d.Current(); f.SecondsUntilFull != nil {
		t.Errorf("the buffer is full in %d s, want never", *f.SecondsUntilFull)
	}
}

func TestForecastFollowsTheBacklog(t *testing.T) {
	d := newDevice(epoch)
	want := func(when, want string) {
		t.Helper()
		f, rates := d.Current()
		show := func(seconds *int64) any {
			if seconds == nil {
				return "never"
			}

			return *seconds
		}
		got := fmt.Sprintf("%v %v %v %v", show(f.SecondsUntilFull), show(f.OfflineSeconds), rates.In, rates.Forwarded)
		if got != want {
			t.Errorf("%s: got %s, want %s", when, got, want)
		}
	}
	want("idle", "never never 0 0")
	d.run(time.Hour, 150)
	want("online", "never 1000 10 10")
	d.sample.StoredBytes = 5000
	d.Tick()
	want("messages in flight", "never 1000 10 10")
	d.run(time.Minute, 150)
	d.setLink(LinkDown)
	d.run(30*time.Second, 150)
	want("offline", "1000 1000 10 0")
	d.run(31*time.Minute, 0) // a shorter pause may lie between two bursts
	want("input stopped", "never never 0 0")

	for i := range 60 {
		d.run(15*time.Second, 1)
		if d.run(45*time.Second, 0); i > 40 {
			f, _ := d.Current()
			if f.SecondsUntilFull == nil || math.Abs(float64(*f.SecondsUntilFull)/600_000-1) > 0.1 {
				t.Fatalf("one message a minute: got %+v, want about 600,000 seconds", f)
			}
		}
	}

	d.sample.FreeBytes = 0
	d.run(time.Minute, 0)
	want("full", "0 0 0 0")
}

// Whatever a slot with a valid checksum holds, the recorder works.
func FuzzFile(f *testing.F) {
	d := newDevice(epoch)
	d.setLink(LinkDown)
	d.run(time.Minute, 3)
	f.Add(d.state.encode()[headerSize:])
	d.reboot(time.Unix(5, 0), false)
	f.Add(d.state.encode()[headerSize:])
	f.Fuzz(func(t *testing.T, body []byte) {
		d := &device{lastRunning: epoch}
		store(d, append(make([]byte, headerSize), body...), 1)
		d.reboot(epoch, true)
		d.run(time.Minute, 1)

		for _, r := range ranges {
			if report, _ := d.Report(r.name); len(report.In) != r.steps || report.In[r.steps-1] == nil {
				t.Errorf("%s has no current step", r.name)
			}
		}

		if n := len(d.state.encode()); n > slotSize {
			t.Errorf("the next save has %d bytes", n)
		}
	})
}

func TestDiscardingTheBacklogIsNoRecovery(t *testing.T) {
	d := newDevice(epoch)
	d.setLink(LinkDown)
	d.run(time.Minute, 1)
	d.sample.Backlog = 0
	d.sample.LinkIdle = true
	d.setLink(LinkUp)
	d.wantEvents(t, "12:00:00 start", "12:00:00 outage",
		"12:01:00 recovered 1 the uplink has nothing left to send after 1m0s")
}

func wantAbout(t *testing.T, what string, seconds *int64, want float64) {
	t.Helper()

	if seconds == nil {
		t.Fatalf("%s: got no forecast, want about %v s", what, want)
	}

	if math.Abs(float64(*seconds)/want-1) > 0.1 {
		t.Fatalf("%s: got %d s, want about %v s", what, *seconds, want)
	}
}

func TestForecastIsSteadyForSensorsThatArePolledTogether(t *testing.T) {
	d := newDevice(epoch)
	poll := func(span time.Duration, check func(Forecast)) {
		for tick := range span / (15 * time.Second) {
			d.run(15*time.Second, []int64{570, 10, 10, 10}[tick%4])

			f, _ := d.Current()
			check(f)
		}
	}
	online := func(f Forecast) {
		wantAbout(t, "the time that the buffer would last", f.OfflineSeconds, 1000)

		if f.SecondsUntilFull != nil {
			t.Fatalf("the buffer fills although the link is up: %+v", f)
		}
	}

	poll(10*time.Minute, func(Forecast) {})
	poll(time.Hour, online)

	d.setLink(LinkDown)
	poll(time.Hour, func(f Forecast) { wantAbout(t, "the time until the buffer is full", f.SecondsUntilFull, 1000) })

	d.setLink(LinkUp)
	poll(time.Hour, online)
}

func TestForecastContinuesAfterTheBacklogIsDiscarded(t *testing.T) {
	d := newDevice(epoch)
	d.setLink(LinkDown)
	d.run(time.Hour, 150)

	d.sample.Backlog = 0
	d.run(time.Minute, 150)

	f, _ := d.Current()
	wantAbout(t, "the time until the buffer is full", f.SecondsUntilFull, 1000)
}

func TestFirstBurstAfterAStartIsNoGrowth(t *testing.T) {
	d := newDevice(epoch)
	d.sample.WrittenBytes = 5000
	d.sample.StoredBytes = 5000

	for range 3 {
		d.sleep(3 * time.Second)

		if f, _ := d.Current(); f.SecondsUntilFull != nil {
			t.Fatalf("the buffer fills although the link is up: %+v", f)
		}
	}
}

func TestForecastFollowsALastingRiseOfTheInput(t *testing.T) {
	d := newDevice(epoch)
	d.setLink(LinkDown)
	d.run(time.Hour, 1)
	d.run(4*time.Minute, 150)

	f, _ := d.Current()
	wantAbout(t, "the time until the buffer is full", f.SecondsUntilFull, 1000)
}

func TestForecastUsesThePublishRateEarlyInAnOutage(t *testing.T) {
	d := newDevice(epoch)
	d.run(time.Hour, 150)
	d.setLink(LinkDown)
	if f, _ := d.Current(); f.SecondsUntilFull == nil || *f.SecondsUntilFull != 1000 {
		t.Errorf("got %+v, want a buffer that is full in 1,000 s", f)
	}
}

// Ten readings a minute take 26 minutes to build the backlog above which a queue is compressed.
func TestForecastOfAQuietSiteAllowsForCompressionThatHasYetToBegin(t *testing.T) {
	const (
		plainPerMinute      = 2500
		compressedPerMinute = 600
		compressAbove       = 64 << 10
		free                = 1 << 20
	)

	var e estimator
	p := point{held: true}
	e.add(p)

	for minute := range 90 {
		added := int64(compressedPerMinute)
		if p.stored <= compressAbove {
			added = plainPerMinute
		}

		p.up += time.Minute.Milliseconds()
		p.written += added
		p.stored += added
		p.saveable += added - compressedPerMinute
		e.add(p)

		wantAbout(t, fmt.Sprint("minute ", minute), e.forecast(free, "").SecondsUntilFull, 60*free/compressedPerMinute)
	}
}

func TestForecastNoticesACompressedBacklogWhileTheLinkIsUp(t *testing.T) {
	d := newDevice(epoch)
	d.run(time.Hour, 1500)

	// The route stalls, and its queue stores the same input in a tenth of the bytes.
	for range 4 * time.Minute / (15 * time.Second) {
		d.sleep(15 * time.Second)
		d.sample.WrittenBytes += 15_000
		d.sample.StoredBytes += 15_000
		d.Tick()
	}

	f, _ := d.Current()
	wantAbout(t, "the time until the buffer is full", f.SecondsUntilFull, 1000)
}

func TestForecastWaitsAfterARestartWithABacklog(t *testing.T) {
	d := newDevice(epoch)
	d.sample.Link = LinkDown
	d.sample.StoredBytes = 1000
	d.Recorder = Open(d.opts)

	d.sample.WrittenBytes = 5000 // copied again
	d.sleep(2 * time.Second)

	if f, _ := d.Current(); !f.Measuring || f.SecondsUntilFull != nil {
		t.Errorf("got %+v directly after the restart", f)
	}

	d.run(2*time.Minute, 150)

	f, _ := d.Current()
	wantAbout(t, "the time until the buffer is full", f.SecondsUntilFull, 1000)
}

func TestForecastWaitsWhileSensorsReconnectAfterARestart(t *testing.T) {
	d := newDevice(epoch)
	d.Close()
	d.start()

	d.sample.WrittenBytes = 60_000 // all sensors report at once
	d.sleep(2 * time.Second)

	if f, _ := d.Current(); f.OfflineSeconds != nil {
		t.Errorf("got a forecast of %d s from one burst", *f.OfflineSeconds)
	}
}
