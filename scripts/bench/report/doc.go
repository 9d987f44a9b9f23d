// Package report stores benchmark results and generates docs/benchmarks.md from them.
//
// The results are a JSON file with one section per device and scenario. [Save] replaces one
// section, so sections can be measured separately. [Results.WritePage] compares the results with
// the project's targets, which are declared in targets.go.
package report
