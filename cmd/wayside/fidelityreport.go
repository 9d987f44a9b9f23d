package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/units"
	"wayside/uplink/api"
)

// fidelity prints the numbers of messages that were not forwarded as published.
func (w screen) fidelity(r *api.Status) {
	if r.Altered > 0 {
		var kinds []string
		for _, kind := range slices.Sorted(maps.Keys(r.AlteredBy)) {
			kinds = append(kinds, fmt.Sprintf("%d %s", r.AlteredBy[kind], kind))
		}
		w.line("", "%s altered and marked with the property wayside.altered (%s)", units.Count(int(r.Altered), "message"), strings.Join(kinds, ", "))
	}
	if r.LocalOnly > 0 {
		w.line("", "%s not forwarded because the producer disabled replication", units.Count(int(r.LocalOnly), "message"))
	}
}
