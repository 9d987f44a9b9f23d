package wiretest

import (
	"fmt"
	"math/rand/v2"
)

// SensorPayloads returns 1,000 deterministic payloads of 1 KiB that compress like real sensor data.
func SensorPayloads() [][]byte {
	rng, all := rand.New(rand.NewPCG(1, 1)), make([][]byte, 1000)
	for i := range all {
		for len(all[i]) < 1024 {
			all[i] = fmt.Appendf(all[i], `{"sensor":"pump-%d","pressure":%.3f,"temperature":%.2f},`, rng.IntN(20), rng.Float64()*9, 20+rng.Float64()*5)
		}
		all[i] = all[i][:1024]
	}
	return all
}
