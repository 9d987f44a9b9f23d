// Package units parses and formats sizes, durations and counts.
//
// Sizes take binary (KiB, MiB, GiB, TiB) or decimal (KB, MB, GB, TB) units. Durations take ms, s,
// m, h and d. [FormatSize] and [FormatDuration] are exact, so their output parses back to the same
// value; [HumanBytes] and [Seconds] round for display.
package units
