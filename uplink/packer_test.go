package uplink

import (
	"fmt"
	"testing"
)

// Topics that are connected and have sent singles and batches hold no compressor of their own, and go on when
// another's producer has been closed. Of zstd it tells only without cgo, as the program is built: scripts/ci/test runs it so.
func TestCompressionCostsNoMemoryPerTopic(t *testing.T) {
	const topics, each, most = 20, 250, 400 << 10
	for _, how := range []Compression{CompressionZstd, CompressionLZ4} {
		t.Run(string(how), func(t *testing.T) {
			r := newFixture(t, func(o *Options) { o.Routes[0].Compression = how })
			pass := func(i int) {
				r.publish(fmt.Sprint("in-", i), 0, 1)
				r.expect(fmt.Sprint("out-", i), 1)
				r.batch(fmt.Sprint("in-", i), 1, each)
				r.expect(fmt.Sprint("out-", i), each)
			}
			pass(topics)
			first := r.up.forwarders()[0]
			first.requestStop()
			r.cloud.until(t, "the first producer's end", func() bool { return len(r.cloud.names) == 0 })
			before := resident()
			for i := range topics {
				pass(i)
			}
			r.cloud.set(func() { clear(r.cloud.topics) })
			if costs := (resident() - before) / topics; costs > most {
				t.Errorf("%d bytes for a topic", costs)
			}
		})
	}
}
