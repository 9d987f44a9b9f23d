//go:build race

package boltstore

// raceEnabled makes large tests smaller: the race detector slows them tenfold.
const raceEnabled = true

// scaledRounds is how many of many trials a test takes.
func scaledRounds(n int) int { return max(n/8, 1) }
