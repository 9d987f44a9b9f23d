//go:build race

package boltstore

// raceEnabled scales large tests down, because the race detector slows them tenfold.
const raceEnabled = true

// scaledRounds returns the number of trials to run in place of n.
func scaledRounds(n int) int { return max(n/8, 1) }
