package messages

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/units"
	"wayside/uplink/api"
)

// The states of a device, apart from the Health of its record.
const (
	stateSilent  = "silent"
	stateStopped = "stopped"
	stateUnknown = "unknown" // the record reports no problem, but its age is unknown
)

// deviceStates lists the states from worst to best.
var deviceStates = []string{
	stateSilent, string(edge.SeverityCritical), string(edge.SeverityError), string(edge.SeverityWarning), stateUnknown, stateStopped, api.HealthOK,
}

const (
	silentIntervals = 3
	// clockTolerance is how far the time of a record may be in the future.
	clockTolerance = time.Minute
	// maxRecordPayload bounds the memory of a device, and leaves room for the fields of later versions.
	maxRecordPayload = 4 * api.MaxRecordSize
	// expiryNotice is the remaining life below which an expiry is taken for the cause of a credential problem.
	expiryNotice = 30 * 24 * time.Hour
)

// fleet holds the latest record of each device. It is safe for concurrent use.
type fleet struct {
	started time.Time // when reading began

	mu      sync.Mutex
	devices map[string]*device
	ignored int
}

// device does not change once it is in a fleet.
type device struct {
	record    api.Record
	partition string
	seen      time.Time // when the record was sent, or zero if that is unknown
}

func newFleet(now time.Time) *fleet { return &fleet{started: now, devices: map[string]*device{}} }

// add applies a message. Those of one partition must be added in order. An empty payload removes a device, as
// in compaction. arrived is when the cloud received the message, or zero if that is unknown.
func (f *fleet) add(partition, key string, payload []byte, arrived time.Time) {
	d := &device{partition: partition, seen: arrived}
	r := &d.record
	valid := len(payload) <= maxRecordPayload && json.Unmarshal(payload, r) == nil && isRecordOf(key, r)
	if sent := time.UnixMilli(r.Time); arrived.IsZero() && r.ClockTrusted && r.Time > 0 && sent.Before(f.started.Add(clockTolerance)) {
		d.seen = sent
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch old := f.devices[key]; {
	case len(payload) == 0 && key != "":
		if old != nil && old.partition == partition {
			delete(f.devices, key)
		}
	case !valid:
		f.ignored++
	case old == nil || old.partition == partition || d.seen.After(old.seen): // A device moves if partitions are added.
		f.devices[key] = d
	}
}

// isRecordOf reports whether r is a plausible status record of the device with the given edge ID.
func isRecordOf(edgeID string, r *api.Record) bool {
	validInterval := r.Interval > 0 && r.Interval <= int64(api.MaxRecordInterval.Seconds())
	return r.Edge == edgeID && edge.ValidPart(edgeID) && r.Health != "" && validInterval
}

// fleetReport is the output of wayside fleet.
type fleetReport struct {
	Devices   []deviceReport `json:"devices"` // the worst first
	Unhealthy int            `json:"unhealthy"`
	Ignored   int            `json:"ignoredMessages"` // messages that are not status records
}

type deviceReport struct {
	State   string      `json:"state"`
	Healthy bool        `json:"healthy"`
	Why     string      `json:"why,omitempty"`
	Age     *int64      `json:"ageSeconds,omitempty"` // nil if unknown
	Record  *api.Record `json:"record"`
}

func (f *fleet) report(now time.Time) *fleetReport {
	f.mu.Lock()
	defer f.mu.Unlock()
	report := &fleetReport{Devices: make([]deviceReport, 0, len(f.devices)), Ignored: f.ignored}
	for _, d := range f.devices {
		row := d.assess(now, f.started)
		if !row.Healthy {
			report.Unhealthy++
		}
		report.Devices = append(report.Devices, row)
	}
	rank := func(d deviceReport) int {
		if d.Healthy {
			return len(deviceStates) + slices.Index(deviceStates, d.State)
		}
		return slices.Index(deviceStates, d.State)
	}
	slices.SortFunc(report.Devices, func(a, b deviceReport) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(a.Record.Edge, b.Record.Edge))
	})
	return report
}

// assess derives the state of the device. A record of unknown age was sent before started.
func (d *device) assess(now, started time.Time) deviceReport {
	r := &d.record
	row, age := deviceReport{State: r.Health, Record: r}, now.Sub(started)
	if !d.seen.IsZero() {
		age = max(now.Sub(d.seen), 0)
		row.Age = new(int64(age.Seconds()))
	}
	interval := time.Duration(r.Interval) * time.Second
	overdue, why := age > silentIntervals*interval, d.reasons(age)
	switch {
	case r.Stopped: // A restart or an update takes less than three intervals.
		row.State, row.Healthy = stateStopped, r.Health == api.HealthOK && row.Age != nil && !overdue
		if overdue {
			why = slices.Insert(why, 0, "has not started again")
		}
	case overdue:
		row.State, why = stateSilent, slices.Insert(why, 0, "reports every "+shortDuration(interval))
	case r.Health == api.HealthOK && row.Age == nil:
		row.State = stateUnknown
	case r.Health == api.HealthOK:
		row.Healthy = true
	case r.Health != string(edge.SeverityCritical) && r.Health != string(edge.SeverityError): // also that of a later version
		row.State = string(edge.SeverityWarning)
	}
	if row.Age == nil {
		why = append(why, "its clock is wrong")
	}
	row.Why = strings.Join(why, ", ")
	return row
}

// reasons returns the problems of a record of the given age. It replaces the code of a credential that
// expires by its remaining time.
func (d *device) reasons(age time.Duration) (why []string) {
	r := &d.record
	left := time.UnixMilli(r.CredentialExpires).Sub(time.UnixMilli(r.Time).Add(age))
	expiring := r.CredentialExpires != 0 && left < expiryNotice
	for _, code := range r.Problems {
		switch {
		case !expiring || !strings.HasSuffix(code, "_credentials"):
		case left <= 0:
			code, expiring = "credential has expired", false
		default:
			code, expiring = "credential expires in "+shortDuration(left), false
		}
		why = append(why, code)
	}
	if full := r.SecondsUntilFull; full != nil && *full > 0 && *full < int64(24*time.Hour/time.Second) {
		why = append(why, "full in "+shortDuration(time.Duration(*full)*time.Second))
	}
	return why
}

// shortDuration formats d in whole units of the largest size of which it has two.
func shortDuration(d time.Duration) string {
	for _, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute} {
		if d >= 2*unit {
			return units.FormatDuration(d.Truncate(unit))
		}
	}
	return fmt.Sprintf("%ds", d/time.Second)
}

// shortVersion returns a version in at most 12 columns. The long version of a build between releases ends in its
// commit, which is then more useful than its start.
func shortVersion(version string) string {
	const width, commitDigits = 12, 7
	rest := strings.TrimSuffix(version, "+dirty")
	commit := rest[len(strings.TrimRight(rest, "0123456789abcdef")):]
	if len(version) > width && len(commit) >= commitDigits {
		return commit[:commitDigits]
	}
	return tty.Truncate(version, width)
}

func (r *fleetReport) summary() string {
	return fmt.Sprintf("%s, %d unhealthy", units.Count(len(r.Devices), "device"), r.Unhealthy)
}

func (r *fleetReport) print(w io.Writer) { r.printRows(w, len(r.Devices)) }

// printRows prints the first n devices and a summary. A row exceeds 80 columns only to show its first reason.
func (r *fleetReport) printRows(w io.Writer, n int) {
	const width, maxName, maxReason = 80, 48, 40
	rows := [][]string{{"DEVICE", "STATE", "SEEN", "BACKLOG", "VERSION", "WHY"}}
	for _, d := range r.Devices[:min(n, len(r.Devices))] {
		seen := "?"
		if d.Age != nil {
			seen = shortDuration(time.Duration(*d.Age) * time.Second)
		}
		rows = append(rows, []string{
			tty.Truncate(d.Record.Edge, maxName), d.State, seen, fmt.Sprint(d.Record.Backlog), shortVersion(d.Record.Version), d.Why,
		})
	}
	const whyColumn = 5
	room := width
	for column := range whyColumn {
		room -= 2 + len(slices.MaxFunc(rows, func(a, b []string) int { return len(a[column]) - len(b[column]) })[column])
	}
	for _, row := range rows {
		reasons := strings.Split(row[whyColumn], ", ")
		for kept := len(reasons) - 1; kept > 0 && len(row[whyColumn]) > room; kept-- {
			row[whyColumn] = fmt.Sprintf("%s +%d", strings.Join(reasons[:kept], ", "), len(reasons)-kept)
		}
		row[whyColumn] = tty.Truncate(row[whyColumn], max(room, maxReason))
	}
	if len(rows) > 1 {
		tty.Table(w, "", rows)
		fmt.Fprintln(w)
	}
	summary := r.summary()
	if r.Ignored > 0 {
		summary += "; ignored " + units.Count(r.Ignored, "other message")
	}
	fmt.Fprintln(w, summary)
}
