package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"
)

// results holds one result per successful repetition, by scenario and peer.
type results map[string]map[string][]result

func newResults() results { return results{} }

func (r results) add(cell, peer string, one result) {
	if r[cell] == nil {
		r[cell] = map[string][]result{}
	}

	r[cell][peer] = append(r[cell][peer], one)
}

// print writes one line per scenario and peer, with its ratio to the first peer. The ratio compares
// rates, CPU time per delivery for fan-out, or median latency; higher is always better for the first
// peer.
func (r results) print(w io.Writer, selected []scenario, peers []*peer, size int) {
	if len(selected) == 0 {
		return
	}

	unit := "messages/s"
	compared := peers[0].name + " / peer"
	switch selected[0].kind {
	case fanout:
		unit = "deliveries/s"
		compared = "server µs, peer / " + peers[0].name
	case latency:
		unit = "deliveries/s"
		compared = "median ms, peer / " + peers[0].name
	}

	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "%d B\tbroker\t%s\t(spread)\tmedian ms\tp99 ms\tserver µs/message\t%s\n", size, unit, compared)

	for _, c := range selected {
		for _, p := range peers {
			name := p.name
			runs := r[c.name][p.name]
			if !c.applies(p) && c.base != "" {
				// the peer has no batches
				name = p.name + ", " + c.base
				runs = r[c.base][p.name]
			}

			if len(runs) > 0 {
				fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", c.name, name, formatRuns(runs),
					r.formatRatio(c, p, peers[0], runs, size))
			}
		}
	}

	t.Flush()
	fmt.Fprintln(w)
}

// formatRuns formats the columns that do not depend on another peer.
func formatRuns(runs []result) string {
	ms := func(of func(result) time.Duration) string {
		v := median(pluck(runs, func(r result) float64 { return of(r).Seconds() * 1e3 }))
		if v == 0 {
			return ""
		}

		return fmt.Sprintf("%.2f", v)
	}
	rates := pluck(runs, func(r result) float64 { return r.rate })

	return fmt.Sprintf("%.0f\t(%.0f–%.0f)\t%s\t%s\t%.1f", median(rates), slices.Min(rates), slices.Max(rates),
		ms(func(r result) time.Duration { return r.median }), ms(func(r result) time.Duration { return r.p99 }),
		median(pluck(runs, func(r result) float64 { return r.cpu.Seconds() * 1e6 })))
}

// formatRatio formats the ratio of the first peer to p. For a scenario with a stalled consumer, it
// compares p's latency with and without the stall instead.
func (r results) formatRatio(s scenario, p, first *peer, runs []result, size int) string {
	if s.stopped {
		if v := ratios(runs, r[s.base][p.name], p99Of); len(v) > 0 {
			return "p99 " + spread(v) + " of the unstalled run"
		}

		return ""
	}

	of := r[s.name][first.name]
	to := runs
	what := rateOf
	switch s.kind {
	case fanout:
		of, to, what = to, of, cpuOf
	case latency:
		of, to, what = to, of, medianOf
	}

	v := ratios(of, to, what)
	if p == first || len(v) == 0 {
		return ""
	}

	want := targetRatio(first.name, s.name, p.name, size)
	if want == 0 {
		return spread(v)
	}

	verdict := ""
	if median(v) < want {
		verdict = ", missed"
	}

	return fmt.Sprintf("target %.3gx: %s%s", want, spread(v), verdict)
}

func rateOf(r result) float64   { return r.rate }
func cpuOf(r result) float64    { return r.cpu.Seconds() }
func medianOf(r result) float64 { return r.median.Seconds() }
func p99Of(r result) float64    { return r.p99.Seconds() }

// ratios divides the results of the same repetition, which ran back to back. It skips repetitions
// with a missing or zero divisor.
func ratios(of, to []result, what func(result) float64) []float64 {
	var out []float64
	for _, a := range of {
		for _, b := range to {
			if a.repetition == b.repetition && what(b) > 0 {
				out = append(out, what(a)/what(b))
			}
		}
	}

	return out
}

func pluck(runs []result, f func(result) float64) []float64 {
	out := make([]float64, len(runs))
	for i, r := range runs {
		out[i] = f(r)
	}

	return out
}

// spread formats the median, minimum and maximum.
func spread(v []float64) string {
	return fmt.Sprintf("%.2fx (%.2f–%.2f)", median(v), slices.Min(v), slices.Max(v))
}

func median(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}
