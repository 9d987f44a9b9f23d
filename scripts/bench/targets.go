package main

// A target is the ratio by which Wayside aims to outperform a peer.
type target struct {
	scenario, peer string
	size           int
	ratio          float64
}

// targets returns the targets on a fast disk, by the name of the first peer. The package report has
// the targets on an SD card.
func targets() map[string][]target {
	return map[string][]target{"wayside-mqtt": {
		{"publish-1", "wayside", 128, 0.9},
		{"publish-16", "wayside", 128, 0.9},
		{"publish-256", "wayside", 128, 0.9},
		{pipelined, "wayside", 128, 0.9},
		{fanoutClean, "mosquitto", 128, 1 / 1.5},
		{fanoutEach, "mosquitto", 128, 1 / 3.0},
		{latencyQoS0, "mosquitto", 128, 1 / 2.0},
	}, "wayside-kafka": {
		{batched, "wayside", 128, 0.7},
		{"publish-1", "kafka", 128, 1},
		{"publish-16", "kafka", 128, 1},
		{batched, "kafka", 128, 1},
	}}
}

// targetRatio returns the target of first against peer in a scenario, or 0 if there is none.
func targetRatio(first, scenario, peer string, size int) float64 {
	for _, t := range targets()[first] {
		if t.scenario == scenario && t.peer == peer && t.size == size {
			return t.ratio
		}
	}

	return 0
}
