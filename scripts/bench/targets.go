package main

// A target is the ratio by which Wayside aims to outperform a peer.
type target struct {
	scenario, peer string
	size           int
	ratio          float64
}

// targets returns the targets by the name of the first peer. They apply to ext4 without a journal.
// With a journal, peers that extend their files pay twice for each fsync.
func targets() map[string][]target {
	return map[string][]target{"wayside": {
		{"publish-16", "null", 1024, 0.70},
		{"publish-256", "null", 1024, 0.85},
		{pipelined, "null", 1024, 0.85},
		{batched, "null", 1024, 0.70},
		{"publish-1", "jetstream", 1024, 1.3},
		{"publish-16", "jetstream", 1024, 5},
		{"publish-256", "jetstream", 1024, 5},
		{batched, "jetstream", 1024, 45},
		{"publish-16", "redis", 1024, 1.1},
		{"drain-singles", "pulsar", 128, 5},
		{"drain-singles", "jetstream", 128, 0.5},
		{"drain-batches", "pulsar", 128, 1},
	}, "wayside-mqtt": {
		{"publish-1", "wayside", 128, 0.9},
		{"publish-16", "wayside", 128, 0.9},
		{"publish-256", "wayside", 128, 0.9},
		{pipelined, "wayside", 128, 0.9},
		{fanoutClean, "mosquitto", 128, 1 / 1.5},
		{fanoutEach, "mosquitto", 128, 1 / 3.0},
		{latencyQoS0, "mosquitto", 128, 1 / 2.0},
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
