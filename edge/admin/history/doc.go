// Package history records what a broker did during the last seven days, and forecasts when its
// buffer will be full.
//
// A [Recorder] has no goroutine. Its owner calls [Recorder.Tick] every few seconds, which reads a
// [Sample] of the broker's counters. The recorder keeps a fixed number of steps at three
// resolutions, and a fixed number of events of each kind.
//
// # Time
//
// The wall clock of a device without a real-time clock is wrong after a boot and is stepped later.
// Everything that was recorded during the current boot is therefore tied to the time since boot,
// and moves with each step of the wall clock. Records of earlier boots keep their times. If the
// clock is behind them, a [Report] shows them just before the current boot, so that the order is
// always right. Records are evicted by number and never by age, so no step can erase them.
//
// # Storage
//
// The history is saved in a file of [FileSize] bytes that has two slots with checksums. Saves
// overwrite the slots in turn, so a torn write loses only that save and a full disk prevents none.
// The file is written at the start, which lets the next start detect a crash, and at a clean stop.
// In between it is written only after activity, at most every ten minutes.
package history
