package uplink

import (
	"crypto/tls"
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

// However many topics wait, a cloud that had let them in and does not any more, or that we do
// not trust any more, is tried by one connection after a pause that grows: in the first five
// minutes, here three seconds, far less than 60 times.
func TestRefusalsAreNotHammered(t *testing.T) {
	const topics = 60
	for _, fault := range []string{"credentials", "trust"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			var stranger atomic.Bool
			_, others := selfSigned(t)
			r := tlsRig(t, false, func(o *Options, _ tls.Certificate, roots []byte) {
				o.BackoffMin, o.BackoffMax, o.RefusedBackoffMax = 10*time.Millisecond, 100*time.Millisecond, 3*time.Second
				o.ReconnectsPerMinute, o.ReconnectWindow = 10, 600*time.Millisecond
				o.Auth.Token = func() (string, error) { return "t", nil }
				o.Auth.Roots = func() ([]byte, error) {
					if stranger.Load() {
						return others, nil
					}
					return roots, nil
				}
			})
			for i := range topics {
				r.publish(fmt.Sprint("in-", i), 0, 1)
			}
			for i := range topics {
				r.expect(fmt.Sprint("out-", i), 1)
			}
			before := 0
			r.cloud.set(func() {
				if stranger.Store(fault == "trust"); fault == "credentials" {
					r.cloud.deny = "expired"
				}
				before = r.cloud.accepts
			})
			r.cloud.cut()
			for i := range topics {
				r.publish(fmt.Sprint("in-", i), 1, 2)
			}
			time.Sleep(3 * time.Second) // in which little is to happen
			r.cloud.set(func() {
				if n := r.cloud.accepts - before; n < 2 || n > 25 {
					t.Errorf("%d connections for %d topics", n, topics)
				}
			})
		})
	}
}
