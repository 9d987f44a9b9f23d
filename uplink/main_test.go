//go:build !integration

package uplink

import (
	"flag"
	"testing"

	"wayside/edge/edgetest"
)

// TestMain lets a short run have more parallel tests than cores, because they mostly wait for timeouts.
func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() && !raceEnabled {
		_ = flag.Set("test.parallel", "8") // Package testing defines the flag.
	}
	edgetest.PreferMemoryForTempFiles()
	m.Run()
}
