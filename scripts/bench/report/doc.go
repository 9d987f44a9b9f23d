// Package report stores benchmark results and generates docs/reference/benchmarks.md, its chart and a table
// of the README from them.
//
// The results are a JSON file with one section per device and scenario. [Save] replaces one
// section, so sections can be measured separately. [Results.Write] compares the results with the
// project's targets, which are declared in devices.go and targets.go.
package report
