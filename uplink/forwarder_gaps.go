package uplink

import "time"

// A forwarder has its gaps reported before it sends the messages that follow them. The label of those messages covers
// the gaps, so a backup from before the drop would skip them, and the cloud would never learn of the loss.
//
// Gap records must not stop a route. A forwarder therefore waits for one attempt, at most once in Options.GapInterval.
const (
	maxGapWait     = 10 * time.Second
	maxGapRequests = 64 // further requests would rarely be served within maxGapWait
)

// gapRequest asks Uplink.reportGaps to report the gaps of one forwarder, and to close done after the attempt.
type gapRequest struct {
	gapWait
	forwarder *forwarder
}

// gapWait is the state of a forwarder's latest gapRequest.
type gapWait struct {
	began time.Time
	done  chan struct{} // nil once a send has followed the request
}

// gapRecordsDue reports whether the next send must wait for gap records.
func (f *forwarder) gapRecordsDue() bool {
	requested := f.gapWait.done != nil || time.Since(f.gapWait.began) < f.link.opts.GapInterval
	return !requested && f.source.consumer.HasGaps() && !f.up.hasGapError()
}

// requestGapRecords starts the report of the gaps. It first syncs those that the read has passed, so that a crash
// cannot bring their messages back.
func (f *forwarder) requestGapRecords() {
	if f.progress.Unsynced {
		if err := f.source.sync(); err != nil {
			f.failLocally("failed to save the cursor: " + err.Error())
			return
		}
	}

	f.gapWait = gapWait{began: time.Now(), done: make(chan struct{})}
	select {
	case f.up.gapRequests <- gapRequest{gapWait: f.gapWait, forwarder: f}:
	default:
		close(f.gapWait.done)
	}
}

// awaitGapRecords waits for the requested gap records, if any. It returns false if the forwarder was interrupted.
func (f *forwarder) awaitGapRecords() bool {
	if f.gapWait.done == nil {
		return true
	}

	deadline := f.gapWait.began.Add(maxGapWait)

	return f.await(f.gapWait.done, deadline) || !time.Now().Before(deadline)
}
