package gateway

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"time"

	"wayside/scripts/e2e/harness"
)

// readingSchema describes the bystanders' messages.
const readingSchema = `{"type": "record", "name": "Reading", "fields": [{"name": "stream", "type": "string"}, {"name": "n", "type": "int"}]}`

// optionParts returns the parts of the configuration that hold further keys of a group of routes. The
// misbehaving clients do not publish JSON, so their routes have no schema.
func optionParts() map[string][]variant {
	const high, typed = "priority: high,", "schema_file: $schema,"
	untyped := []variant{{}, {text: high}}
	all := slices.Concat(untyped, []variant{{text: typed}, {text: typed + high}})
	return map[string][]variant{"site_options": all, "plant_options": all, "noise_options": untyped}
}

func optionNames() []string { return []string{"site_options", "plant_options", "noise_options"} }

// drawOptions chooses the variants of optionParts with which the broker starts.
func drawOptions(rng *rand.Rand) map[string]int {
	chosen := map[string]int{}
	for _, part := range optionNames() {
		chosen[part] = rng.IntN(len(optionParts()[part]))
	}

	return chosen
}

// drawSlowLink chooses whether the link is slow for most of the disturbances. It begins early, so that
// health can be checked before other steps interrupt the link.
func drawSlowLink(rng *rand.Rand) []step {
	if rng.IntN(3) == 0 {
		return nil
	}

	start := time.Duration(rng.IntN(20)) * 100 * time.Millisecond

	return []step{{disturbance{name: "slow link", run: slowDownLink}, start, disturbedFor - start, rng.Uint64()}}
}

// smallMessage is the size in bytes up to which a message crosses the slowest link in a quarter of a second.
const smallMessage = 2000

// slowDownLink limits the link, and gives it a backlog that outlasts the step. Health must not call it offline.
func slowDownLink(a *actor) {
	rate := pick(a.rng, 8000, 8000, 32_000)
	a.describe("%d bytes per second", rate)
	a.cloud.link.SetRate(rate)
	defer a.cloud.link.SetRate(0)

	size := a.between(200, smallMessage)
	a.publish(pulsarProtocol(), routedTarget(), 1, 40*rate/size, size, 0)
	pause(a.ctx, 3*time.Second)
	a.publish(pulsarProtocol(),
		target{"a new topic, whose lookup follows that backlog", "noise/up/late", "late/x"}, 1, 1, size, 0)

	for pause(a.ctx, time.Second) {
		if ps := a.problems(); ps.has("uplink_offline") && !a.cloud.interrupted.Load() {
			a.failf("health calls a slow link offline: %v", ps)
			return
		}
	}
}

// checkStatusRecords checks that a new status record reaches the cloud.
func (s *site) checkStatusRecords() {
	ctx, cancel := context.WithTimeout(s.t.Context(), harness.Timeout)
	defer cancel()

	var record []byte
	err := s.cloudSubscriber("wayside.status")(ctx, func() {}, func(_ string, payload []byte) {
		record = payload
		cancel()
	})
	if !json.Valid(record) {
		s.failf("the cloud has got no status record: %q: %v; health: %v", record, err, s.problems())
	}
}
