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
func (se *sender) sendFailed(e *event, now time.Time) {
	kind, reason := remote.Classify(e.err), remote.DescribeError(e.err, "")
	tooLarge := remote.IsTooLarge(e.err)
	if refusal, ok := errors.AsType[*remote.SendError](e.err); ok {
		se.f.counters.refusals.Add(1)
		kind, reason = se.classifySendError(refusal)
	}
	if kind != remote.ClassPoison {
		se.fail(kind, reason, now)
		return
	}
	se.f.up.window.OnLoss(se.lastSend) // no receipt will free its share of the send window
	se.closeProducer()
	se.f.planner.OnRejected(e.index, reason, tooLarge)
}

// classifySendError classifies a SEND_ERROR and describes it.
func (se *sender) classifySendError(e *remote.SendError) (kind remote.ErrorClass, reason string) {
	reason = fmt.Sprintf("the cloud refused a send with %v: %s", e.Code, e.Message)
	switch {
	case e.TooLarge():
		return remote.ClassPoison, "larger than the maxMessageSize of the cloud topic"
	case e.DelayTooLong():
		return remote.ClassPoison, reason
	case e.Code != pulsarpb.ServerError_NotAllowedError:
		return remote.ClassifyServerError(e.Code.String()), reason
	case se.suspect != e.Sequence:
		se.suspect, se.strikes = e.Sequence, 0
	}
	if se.strikes++; se.strikes < maxStrikes {
		return remote.ClassRefused, reason
	}
	se.strikes = 0
	return remote.ClassPoison, reason
}
