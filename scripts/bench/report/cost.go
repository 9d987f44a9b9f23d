package report

import (
	"fmt"
	"maps"
	"math"
)

// Costs holds the figures of a site by "NAME/wayside" and "NAME/mosquitto". costLines has the names and the units.
type Costs map[string]float64

// withCostsOf returns a copy of s that also has the figures of old that s does not replace.
func (s Section) withCostsOf(old *Section) *Section {
	all := Costs{}
	maps.Copy(all, old.Costs)
	maps.Copy(all, s.Costs)
	s.Costs = all

	return &s
}

// A costLine is a formatted row of the table of costs.
type costLine struct {
	Title, Wayside, Mosquitto, Ratio, Goal, Verdict string
}

func costLines(costs Costs) []costLine {
	const timesMosquitto = "%.1f times"

	figures := []struct {
		name, title string
		unit        string
		bound       float64 // 0 if there is no target
		relative    bool    // the bound applies to the ratio
		atLeast     bool
	}{
		{name: "power", title: "Readings of an outage that survive a power cut", unit: "%"},
		{name: "autosave", title: "The same if Mosquitto saves every minute", unit: "%"},
		{name: "busy", title: "Link per month at 200 readings a second", unit: "MB", bound: 0.3, relative: true},
		{name: "medium", title: "At 6 a second", unit: "MB", bound: 0.6, relative: true},
		{name: "rare", title: "At 10 a minute", unit: "MB"},
		{name: "metered", title: `At 10 a minute, as "Metered links" sets it up`, unit: "MB", bound: 1, relative: true},
		{name: "idle", title: "Without readings", unit: "MB"},
		{name: "reconnect", title: "A reconnect", unit: "KB", bound: 20},
		{name: "buffer", title: "Readings in 1 GiB", unit: "million", bound: 25, atLeast: true},
		{name: "drain", title: "Drain at 1 Mbit/s", unit: "a second", bound: 2500, atLeast: true},
		{name: "qos0", title: "Delay of QoS 0 beside 200 readings a second", unit: "ms", bound: 5},
		{name: "qos1", title: "Of QoS 1 to a persistent session there", unit: "ms", bound: 100},
		{name: "rule", title: "Of QoS 0 through a rule, on an idle site", unit: "ms", bound: 50},
	}

	var lines []costLine

	for _, f := range figures {
		ours := costs[f.name+"/wayside"]
		theirs := costs[f.name+"/mosquitto"]
		line := costLine{
			Title:     f.title,
			Wayside:   costs.quantity(f.name+"/wayside", f.unit),
			Mosquitto: costs.quantity(f.name+"/mosquitto", f.unit),
		}

		ratio := 0.0
		if ours > 0 && theirs > 0 {
			ratio = ours / theirs
			line.Ratio = fmt.Sprintf("%.2f", ratio)
		}

		goal := target{bound: f.bound, atLeast: f.atLeast, format: "%.0f " + f.unit}
		judged := ours

		if f.relative {
			goal.format = timesMosquitto
			judged = ratio
		}

		if judged > 0 {
			goal.values = []float64{judged}
		}

		if f.bound > 0 {
			line.Goal = goal.Goal()
			line.Verdict = goal.Verdict()
		}

		lines = append(lines, line)
	}

	return lines
}

// quantity formats a figure. It returns "" if that was not measured.
func (c Costs) quantity(key, unit string) string {
	value, measured := c[key]

	switch {
	case !measured:
		return ""
	case unit == "%":
		return fmt.Sprintf("%.0f%%", math.Floor(value)) // a small loss must not round up to 100%
	case value < 100:
		return fmt.Sprintf("%.1f %s", value, unit)
	}

	return number(value) + " " + unit
}
