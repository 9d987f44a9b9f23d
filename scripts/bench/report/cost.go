package report

import (
	"fmt"
	"math"
	"strings"
)

// Costs holds the figures of a site by "NAME/wayside" and "NAME/mosquitto". The page's template has the names and the
// units.
type Costs map[string]float64

// Quantity formats a figure with its unit, which may be empty. It returns "not measured" if there is no such figure.
func (c Costs) Quantity(key, unit string) string {
	value, measured := c[key]

	switch {
	case !measured:
		return "not measured"
	case unit == "%":
		return fmt.Sprintf("%g%%", math.Floor(value*10)/10) // a small loss must not round up to 100%
	case value < 100:
		return strings.TrimSpace(fmt.Sprintf("%.1f %s", value, unit))
	}

	return strings.TrimSpace(number(value) + " " + unit)
}

// Cells formats the figures of Wayside and Mosquitto with that name as two cells of a Markdown table.
func (c Costs) Cells(name, unit string) string {
	return c.Quantity(name+"/wayside", unit) + " | " + c.Quantity(name+"/mosquitto", unit)
}
