package uplink

import (
	"errors"
	"fmt"
	"time"

	"wayside/uplink/internal/remote"
	"wayside/wire/pulsarpb"
)

// maxStrikes is how many times in a row the cloud must answer a send with NotAllowedError, for an
// unknown reason, before the refusal is taken as permanent.
const maxStrikes = 3

// sendFailed handles the first failure of a session, which ends it.
func (f *forwarder) sendFailed(e *event, now time.Time) {
	kind, reason := remote.Classify(e.err), remote.DescribeError(e.err, "")
	tooLarge := remote.IsTooLarge(e.err)
	if refusal, ok := errors.AsType[*remote.SendError](e.err); ok {
		f.counts.refusals.Add(1)
		kind, reason = f.judge(refusal)
	}
	if kind != remote.ClassPoison {
		f.fail(kind, reason, now)
		return
	}
	f.up.flight.OnLoss(f.lastSend) // no receipt will free its share of the send window
	f.endSession()
	f.line.refused(e.index, reason, tooLarge)
}

// judge classifies a SEND_ERROR and describes it.
func (f *forwarder) judge(e *remote.SendError) (kind remote.ErrorClass, reason string) {
	reason = fmt.Sprintf("the cloud refused a send with %v: %s", e.Code, e.Message)
	switch {
	case e.TooLarge():
		return remote.ClassPoison, "larger than the maxMessageSize of the cloud topic"
	case e.DelayTooLong():
		return remote.ClassPoison, reason
	case e.Code != pulsarpb.ServerError_NotAllowedError:
		return remote.ClassifyServerError(e.Code.String()), reason
	case f.suspect != e.Sequence:
		f.suspect, f.strikes = e.Sequence, 0
	}
	if f.strikes++; f.strikes < maxStrikes {
		return remote.ClassRefused, reason
	}
	f.strikes = 0
	return remote.ClassPoison, reason
}
