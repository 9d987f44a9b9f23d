package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

const (
	memoryTarget = 96 << 20 // resident memory
	chartDevices = 1000     // selects the rows of the chart and the README
)

// A Kind describes the broker and the clients of a Row.
type Kind struct {
	Name, Title string
	Peer        string // "mosquitto" or "redis"; empty for Wayside
	Forwards    bool   // otherwise the broker builds a backlog
	MQTT        bool   // Wayside's clients use MQTT instead of the Pulsar protocol
	Baseline    bool   // the broker is an earlier build of Wayside
	HostName    bool   // the Pulsar clients dial a host name, and so open two connections each
	Cgroup      int64  // limit of the broker's memory and page cache in bytes; 0 for none
	devices     []int  // the numbers of devices that the targets need
}

// kinds lists the rows in the order of the page.
var kinds = []Kind{
	{Name: "forward", Title: "Wayside forwarding, Pulsar clients", Forwards: true, devices: []int{250, 500, 1000}},
	{
		Name:     "forward-cgroup",
		Title:    "The same in a cgroup",
		Forwards: true,
		Cgroup:   192 << 20,
		devices:  []int{1000},
	},
	{
		Name:     "forward-mqtt",
		Title:    "Wayside forwarding, MQTT clients",
		Forwards: true,
		MQTT:     true,
		devices:  []int{250, 500, 1000},
	},
	{
		Name:     "baseline-mqtt",
		Title:    "The same with an earlier build",
		Forwards: true,
		MQTT:     true,
		Baseline: true,
		devices:  []int{1000},
	},
	{
		Name:     "mosquitto",
		Title:    "Mosquitto with a bridge (does not sync)",
		Peer:     "mosquitto",
		Forwards: true,
		devices:  []int{500, 1000},
	},
	{Name: "backlog", Title: "Wayside building a backlog, Pulsar clients", devices: []int{250, 500, 1000}},
	{Name: "backlog-two", Title: "The same with two connections per sensor", HostName: true, devices: []int{500, 1000}},
	{
		Name:    "backlog-mqtt",
		Title:   "Wayside building a backlog, MQTT clients",
		MQTT:    true,
		devices: []int{250, 500, 1000},
	},
	{Name: "redis", Title: "Redis building a backlog, synced", Peer: "redis", devices: []int{500, 1000}},
}

func kindIndex(name string) int {
	return slices.IndexFunc(kinds, func(k Kind) bool { return k.Name == name })
}

// A Row is one run in which each device sends one reading per second. The counters are totals, and
// leave out the setup.
type Row struct {
	Name      string        `json:"name"` // of its Kind
	Devices   int           `json:"devices"`
	Program   string        `json:"program"` // the broker's version
	Duration  time.Duration `json:"duration_ns"`
	Failed    bool          `json:"failed,omitempty"` // the figures below are not valid
	Messages  int64         `json:"messages"`
	CPU       time.Duration `json:"cpu_ns"`
	GCPercent float64       `json:"gc_percent"` // the garbage collector's share of CPU
	P50       time.Duration `json:"p50_ns"`
	P99       time.Duration `json:"p99_ns"`
	Max       time.Duration `json:"max_ns"`
	Anonymous int64         `json:"anonymous_bytes"` // peak
	Resident  int64         `json:"resident_bytes"`  // peak
	Written   int64         `json:"device_bytes_written"`
	LinkBytes int64         `json:"link_bytes"` // in both directions
	Lag       time.Duration `json:"lag_ns"`     // from the last acknowledgement until the cloud reported every message

	// OtherMachine names the machine that measured the row, unless that is the machine of its section.
	OtherMachine string `json:"other_machine,omitempty"`
}

// SelectRows returns an unmeasured row for each of the comma-separated names and each number of
// devices. Without names, it returns the rows that the targets need for these numbers.
func SelectRows(names string, counts []int) ([]*Row, error) {
	var rows []*Row
	for _, count := range counts {
		for _, k := range kinds {
			if names == "" && slices.Contains(k.devices, count) {
				rows = append(rows, &Row{Name: k.Name, Devices: count})
			}
		}

		for _, name := range strings.Fields(strings.ReplaceAll(names, ",", " ")) {
			if kindIndex(name) < 0 {
				return nil, fmt.Errorf("-rows: unknown name %q; scripts/bench/run -h lists the names", name)
			}

			rows = append(rows, &Row{Name: name, Devices: count})
		}
	}

	if len(rows) == 0 {
		return nil, fmt.Errorf("no target is about %v devices; name the rows with -rows", counts)
	}

	return rows, nil
}

// withRowsOf returns a copy of s that also has the rows of old that s does not replace.
func (s Section) withRowsOf(old *Section) *Section {
	for _, r := range old.Rows {
		r.OtherMachine = cmp.Or(r.OtherMachine, old.Setup.Machine)
		if r.OtherMachine == s.Setup.Machine {
			r.OtherMachine = ""
		}
	}

	order := func(a, b *Row) int { return cmp.Or(b.Devices-a.Devices, kindIndex(a.Name)-kindIndex(b.Name)) }
	s.Rows = slices.Concat(s.Rows, old.Rows)
	slices.SortStableFunc(s.Rows, order)
	s.Rows = slices.CompactFunc(s.Rows, func(a, b *Row) bool { return order(a, b) == 0 })
	s.Setup.Programs = nil
	for _, r := range s.Rows {
		if !slices.Contains(s.Setup.Programs, r.Program) {
			s.Setup.Programs = append(s.Setup.Programs, r.Program)
		}
	}

	return &s
}

// Kind returns the description of the row, whose name must be known.
func (r *Row) Kind() Kind { return kinds[kindIndex(r.Name)] }

// PerMessage divides a total by the number of messages.
func (r *Row) PerMessage(total int64) float64 { return float64(total) / float64(r.Messages) }

// Microseconds returns the broker's CPU time per message.
func (r *Row) Microseconds() float64 { return r.PerMessage(r.CPU.Microseconds()) }

func (r *Row) p99() float64 { return milliseconds(r.P99) }

// A figure extracts a value from a row. It returns NaN if a row to compare with is missing.
type figure func(*Row) float64

// deviceTargets returns each target for 250, 500 and 1,000 devices.
func (r Results) deviceTargets() [][]target {
	rows := r.section("card-devices").Rows
	// relative divides a figure by that of another row. Its name and devices default to the row's own.
	relative := func(f figure, name string, devices int) figure {
		return func(ours *Row) float64 {
			for _, theirs := range rows {
				isComparable := !theirs.Failed && theirs.OtherMachine == ours.OtherMachine
				if theirs.Name == cmp.Or(name, ours.Name) &&
					theirs.Devices == cmp.Or(devices, ours.Devices) && isComparable {
					return f(ours) / f(theirs)
				}
			}

			return math.NaN()
		}
	}
	// worst judges the highest figure of the named row, or of all of Wayside's rows.
	worst := func(title, name string, f figure, bound float64, format string, counts ...int) []target {
		var all []target
		for _, devices := range []int{250, 500, 1000} {
			t := target{Name: title, bound: bound, format: format}
			for _, row := range rows {
				isOurs := row.Kind().Peer == "" && !row.Kind().Baseline
				named := row.Name == name || (name == "" && isOurs)
				if !named || row.Devices != devices || !slices.Contains(counts, devices) {
					continue
				}

				value := math.Inf(1)
				if !row.Failed {
					value = f(row)
				}

				if !math.IsNaN(value) {
					t.values = []float64{slices.Max(append(t.values, value))}
				}
			}

			all = append(all, t)
		}

		return all
	}
	cpu := (*Row).Microseconds
	bridge := relative(cpu, "mosquitto", 0)
	redis := relative(cpu, "redis", 0)
	link := relative(func(r *Row) float64 { return r.PerMessage(r.LinkBytes) }, "mosquitto", 0)
	gc := func(r *Row) float64 { return r.GCPercent }
	slowest := func(r *Row) float64 { return milliseconds(r.Max) }
	memory := func(r *Row) float64 {
		return float64(r.Resident) / memoryTarget
	}
	written := func(r *Row) float64 { return r.PerMessage(r.Written) }
	noWorse := func(what string, f figure) []target {
		title := "Forwarding: " + what + " relative to the earlier build, MQTT clients"
		return worst(title, "forward-mqtt", relative(f, "baseline-mqtt", 0), 1, "%.2f", 1000)
	}

	return [][]target{
		worst("Forwarding: CPU relative to Mosquitto, Pulsar clients", "forward", bridge, 3, "%.2f", 500, 1000),
		worst("The same in a cgroup", "forward-cgroup", bridge, 3, "%.2f", 1000),
		worst("Forwarding: CPU relative to Mosquitto, MQTT clients", "forward-mqtt", bridge, 3, "%.2f", 500, 1000),
		worst("Forwarding: link bytes relative to Mosquitto, MQTT clients", "forward-mqtt", link, 1, "%.2f", 500, 1000),
		noWorse("CPU", cpu),
		noWorse("total memory", memory),
		noWorse("card writes", written),
		worst("Backlog: CPU relative to Redis, Pulsar clients", "backlog", redis, 2.5, "%.2f", 500, 1000),
		worst("The same with two connections per sensor", "backlog-two", redis, 2.5, "%.2f", 500, 1000),
		worst("Backlog: CPU relative to Redis, MQTT clients", "backlog-mqtt", redis, 2.5, "%.2f", 500, 1000),
		worst("Worst row: p99 relative to Redis", "", relative((*Row).p99, "redis", 0), 2, "%.2f", 500, 1000),
		worst("Worst row: slowest acknowledgement", "", slowest, milliseconds(MaxLatency), "%.0f ms", 500, 1000),
		worst("Worst row: CPU per message relative to 250 sensors", "", relative(cpu, "", 250), 1.2, "%.2f", 1000),
		worst("Worst row: garbage collector's share of the CPU time", "", gc, 15, "%.1f%%", 250, 500, 1000),
		worst("Worst row: total memory relative to 96 MiB", "", memory, 1, "%.2f", 250, 500, 1000),
	}
}

// headline returns the rows of the chart and the README.
func (r Results) headline() []*Row {
	return slices.DeleteFunc(slices.Clone(r.section("card-devices").Rows), func(row *Row) bool {
		isVariant := row.Kind().Cgroup > 0 || row.Kind().HostName || row.Kind().Baseline
		return row.Devices != chartDevices || isVariant || row.OtherMachine != ""
	})
}

// A bar is one figure of a row in the chart. Length is in pixels.
type bar struct {
	Text   string
	Length int
}

// bars returns a row's CPU time, p99 and total memory, each scaled to the highest in the chart.
func (r Results) bars(row *Row) []bar {
	const longest = 130
	var all []bar
	for _, f := range []figure{
		(*Row).Microseconds, (*Row).p99, func(r *Row) float64 { return float64(r.Resident) / (1 << 20) },
	} {
		highest := 0.0
		for _, other := range r.headline() {
			if !other.Failed {
				highest = max(highest, f(other))
			}
		}

		if row.Failed {
			all = append(all, bar{Text: "failed"})
		} else {
			all = append(all, bar{number(f(row)), int(math.Ceil(longest * f(row) / highest))})
		}
	}

	return all
}
