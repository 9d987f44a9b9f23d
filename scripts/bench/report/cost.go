package report

import (
	"fmt"
	"math"
	"strings"
)

const notMeasured = "not measured"

// Costs holds the figures of a site by "NAME/wayside" and "NAME/mosquitto". The page's template has the names and the
// units.
type Costs map[string]float64

// Quantity formats a figure with its unit, which may be empty. It returns "not measured" if there is no such figure.
func (c Costs) Quantity(key, unit string) string {
	value, measured := c[key]

	switch {
	case !measured:
		return notMeasured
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

// CardLife formats the years that an SD card lasts at the figure key, which is in MB written per day. The card is rated
// for 8 TB, as the README says.
func (c Costs) CardLife(key string) string {
	const ratedMB, daysPerYear = 8e6, 365
	return c.convert(key, " years", func(mbPerDay float64) float64 { return ratedMB / mbPerDay / daysPerYear })
}

// OutageDays formats the days in which six readings a second fill a buffer. The figure key is in millions of readings.
func (c Costs) OutageDays(key string) string {
	const readingsPerDay = 6 * 24 * 60 * 60
	return c.convert(key, " days", func(millions float64) float64 { return millions * 1e6 / readingsPerDay })
}

// CoreShare formats the share of a CPU core that 1,000 readings a second take. The figure key is in µs per reading.
func (c Costs) CoreShare(key string) string {
	return c.convert(key, "% of a core", func(micros float64) float64 { return micros * 1000 / 1e6 * 100 })
}

// convert formats a figure in another unit. The result is an estimate, so it has a decimal only below 10.
func (c Costs) convert(key, unit string, toUnit func(float64) float64) string {
	value, measured := c[key]
	if !measured {
		return notMeasured
	}

	if value = toUnit(value); value < 10 {
		return fmt.Sprintf("%.1f%s", value, unit)
	}

	return number(value) + unit
}
