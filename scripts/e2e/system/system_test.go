package system

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"

	"wayside/scripts/e2e/harness"
)

// TestSystem runs one machine for each of Pulsar's listeners. The first tests the service, the second
// wayside init, and the others share the kills.
func TestSystem(t *testing.T) {
	kills, err := strconv.Atoi(harness.Env(t, "WAYSIDE_KILLS"))
	harness.Must(t, err)
	listeners := harness.FindPulsar(t).Listeners
	serveNTP(t)
	t.Run("service", func(t *testing.T) {
		t.Parallel()
		testService(t, newSite(t, listeners[0]))
	})
	t.Run("init", func(t *testing.T) {
		t.Parallel()
		testInit(t, listeners[1])
	})
	machines := len(listeners) - 2
	for i, listener := range listeners[2:] {
		t.Run(fmt.Sprint("kills-", i), func(t *testing.T) {
			t.Parallel()
			testKills(t, newSite(t, listener), (kills+i)/machines, rand.New(rand.NewPCG(harness.Seed(t), uint64(i))))
		})
	}
}
