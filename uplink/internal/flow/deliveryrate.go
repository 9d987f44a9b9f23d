package flow

import "time"

// deliveryRate estimates from receipts how many bytes per second the link delivers. It times one
// send at a time, the probe: the bytes that are confirmed while the probe travels, divided by that time.
//
// Such a sample is too low if the senders did not fill the link. It therefore lowers the estimate only
// if the probe is late, which shows that a queue has built up.
type deliveryRate struct {
	queueTime time.Duration // the queuing delay to aim for
	rate      float64       // bytes per second on this connection
	rtt       time.Duration // the shortest round trip on this connection; 0 if unknown
	batchRate float64       // the same, but kept across connections, because another batch size costs a new producer

	probeAt              time.Time // when the probe was sent; zero if there is none
	probeAcked, probeEnd uint64    // the confirmed offset at that time, and the end of the probe
}

const (
	// initialRate is the rate in bytes per second until one is measured.
	initialRate = 4 << 10
	// minBatchBytes is the smallest target size of a batch. Less data says nothing about the rate.
	minBatchBytes = 2 << 10
	// maxRate keeps byte counts within an int on 32-bit platforms.
	maxRate = 1 << 30
)

// bytesIn returns how many bytes pass in t at the given rate.
func bytesIn(t time.Duration, rate float64) int { return int(min(rate*t.Seconds(), maxRate)) }

// window returns the bytes to keep in flight.
func (d *deliveryRate) window() int { return max(bytesIn(d.rtt+d.queueTime, d.rate), minBatchBytes) }

// batch returns the target size of a batch in bytes. Two of them make up the queue.
func (d *deliveryRate) batch() int { return max(bytesIn(d.queueTime/2, d.batchRate), minBatchBytes) }

func (d *deliveryRate) onRoundTrip(rtt time.Duration) {
	if d.rtt == 0 || rtt < d.rtt {
		d.rtt = rtt
	}
}

// onSend reports a send that ends at the offset end, while the link has confirmed the offset acked.
func (d *deliveryRate) onSend(acked, end uint64, now time.Time) {
	if d.probeAt.IsZero() {
		d.probeAt, d.probeAcked, d.probeEnd = now, acked, end
	}
}

// onAck reports that the link has confirmed the offset acked. A late probe yields a sample before its
// own receipt, so that the window shrinks at once when the link slows down.
func (d *deliveryRate) onAck(acked uint64, now time.Time) {
	if d.probeAt.IsZero() {
		return
	}
	elapsed, arrived := max(now.Sub(d.probeAt), time.Microsecond), acked >= d.probeEnd
	sample := float64(acked-d.probeAcked) / elapsed.Seconds()
	switch late := elapsed > d.rtt+d.queueTime; {
	case late && d.probeEnd-d.probeAcked >= minBatchBytes:
		d.rate, d.batchRate = sample, sample
	case arrived:
		d.rate, d.batchRate = max(d.rate, sample), max(d.batchRate, sample)
	}
	if arrived {
		d.probeAt = time.Time{}
		d.onRoundTrip(elapsed)
	}
}

// reset reports the end of the connection. The next one may use a slower link, so it starts small.
func (d *deliveryRate) reset() { d.probeAt, d.rtt, d.rate = time.Time{}, 0, min(d.rate, initialRate) }
