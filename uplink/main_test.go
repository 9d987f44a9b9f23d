//go:build !integration

package uplink

import (
	"flag"
	"testing"

	"wayside/edge/edgetest"
)

// TestMain lets a short run have more parallel tests than cores, because they mostly wait for timeouts.
//
// A test stays serial if it measures the whole process: the heap, the descriptors, or the traffic under a data cap.
// So does one that only computes, which would starve the others.
func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() && !raceEnabled {
		_ = flag.Set("test.parallel", "8") // Package testing defines the flag.
	}
	edgetest.PreferMemoryForTempFiles()
	m.Run()
}
