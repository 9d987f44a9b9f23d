//go:build !race

package boltstore

const raceEnabled = false

func scaledRounds(n int) int { return n }
