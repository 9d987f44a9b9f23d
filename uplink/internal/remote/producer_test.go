package remote

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// closing notes when a producer is closed.
type closing struct {
	pulsar.Producer
	at time.Time
}

func (c *closing) Close() { c.at = time.Now() }

// The official client must have read all receipts of a connection that has ended before its producer is closed.
// Else it now and then crashes, as TestCloudStorm has shown. Others that come next do not wait for that.
func TestLostProducersAreClosedLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, lost := range []bool{false, true} {
			wg, p := new(sync.WaitGroup), &closing{}
			s := &Producer{client: &client{pool: NewPool(testConfig("pulsar://c:1"), wg), sendErrors: new(sendErrorRouter), refs: 2}, inner: p, closed: make(chan struct{}), cancel: func() {}, endConn: func() {}}
			s.lost.Store(lost)
			begin := time.Now()
			left := s.Close()
			left.AwaitClose(time.Hour)
			if (left == nil) != lost || !time.Now().Equal(begin) {
				t.Errorf("lost %t: waited %v", lost, time.Since(begin))
			}
			<-s.closed
			if late := p.at.Sub(begin) >= closeGrace; late != lost {
				t.Errorf("lost %t: closed after %v", lost, p.at.Sub(begin))
			}
			wg.Wait()
		}
	})
}
