package topic

import (
	"fmt"
	"hash/crc32"
	"net"
	"time"

	"wayside/edge"
)

// maxSubscribers is how many consumers of a topic are counted in a period; further ones pass.
const maxSubscribers = 1024

// subscribings are those of the present period, by a hash of the consumer's host and name.
type subscribings struct {
	since time.Time
	times map[uint32]int64
}

// countSubscribing says why a consumer may not subscribe again so soon.
func (t *Topic) countSubscribing(o *edge.SubscribeOptions, peer edge.Peer) error {
	rate := t.policies.Load().SubscribeRate
	if rate == nil || rate.Times <= 0 || t.Reserved(o.Name) {
		return nil
	}
	host, _, _ := net.SplitHostPort(peer.Address())
	who := crc32.ChecksumIEEE([]byte(host + "\n" + o.Name + "\n" + o.Consumer))
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.subscribed == nil || time.Since(t.subscribed.since).Seconds() >= float64(rate.Period) {
		t.subscribed = &subscribings{time.Now(), map[uint32]int64{}}
	}
	switch times := t.subscribed.times; {
	case times[who] >= rate.Times:
		return fmt.Errorf("%w: Subscribe limited by subscribe rate limit per consumer", edge.ErrNotAllowed)
	case times[who] > 0 || len(times) < maxSubscribers:
		times[who]++
	}
	return nil
}
