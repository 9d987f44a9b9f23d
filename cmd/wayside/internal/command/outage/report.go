package outage

import (
	"errors"
	"fmt"
	"io"
	"strings"
)

// Verdict is the result of a test.
type Verdict string

// The verdicts.
const (
	Passed       Verdict = "passed"
	Failed       Verdict = "failed"       // a message was lost, duplicated or out of order, or the child crashed
	Inconclusive Verdict = "inconclusive" // the test did not end or proves nothing
)

// Report is the result of [Run].
type Report struct {
	Verdict Verdict `json:"verdict"`
	Reason  string  `json:"reason"` // explains Verdict
	Counts
	FirstLost []int    `json:"firstLost,omitempty"` // the numbers of up to ten lost messages
	Warnings  []string `json:"warnings"`
	Run       string   `json:"run"` // identifies the test's messages, subscription and edge ID
	Seconds   float64  `json:"seconds"`
}

// judge returns the verdict on a test that has run to its end. child says whether the test caused
// the faults itself.
func judge(o outcome, child bool) (Verdict, string) {
	switch {
	case o.Lost+o.Duplicated+o.OutOfOrder > 0:
		reason := fmt.Sprintf("%d lost, %d duplicated, %d out of order", o.Lost, o.Duplicated, o.OutOfOrder)
		if o.unindexed {
			reason += "; duplicates without the wayside property may be the publisher's own retries, so do not test a route with provenance: none"
		}

		return Failed, reason
	case o.Retried > 0 && o.Reconnects == 0: // the client resends only on a new connection
		return Failed, fmt.Sprintf("%d stored more than once, although the publisher never reconnected", o.Retried)
	case o.sendErr != nil:
		return Inconclusive, "the broker refused a message: " + o.sendErr.Error()
	case o.Confirmed == 0:
		return Inconclusive, "the broker confirmed no message"
	case o.Arrived == 0:
		return Inconclusive,
			"no message reached the cloud topic; check the route, --cloud-topic and the permission to produce in the cloud"
	case !o.drained:
		return Inconclusive, "the last messages did not reach the cloud in time and may still be in the backlog; " +
			"restore the gateway and its link sooner, or raise --wait"
	case child && (o.Kills == 0 || o.Cuts == 0):
		return Inconclusive,
			"the test ended before it had both killed the broker and cut its connections; raise --duration"
	case !child && o.Reconnects+o.Stalls == 0:
		return Inconclusive, fmt.Sprintf(
			"no outage was seen; cut the gateway's power, or its network for more than %v, while the test runs",
			stallTime)
	}

	return Passed, "every confirmed message reached the cloud once and in order"
}

// endEarly adjusts the verdict of a test that was canceled with cause or has ended with err. Either
// may be nil. It returns err if there is no verdict.
func (r *Report) endEarly(cause, err error) error {
	switch {
	case r.Verdict == Failed: // no later message could have changed it
	case errors.Is(cause, errChildExited):
		r.Verdict = Failed
		r.Reason = cause.Error()
	case cause != nil:
		r.Verdict = Inconclusive
		r.Reason = "the test was interrupted"
	default:
		return err
	}

	return nil
}

// Print writes the report as text.
func (r *Report) Print(w io.Writer) {
	row := func(name string, n int, note string) {
		fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("%-13s %7d  %s", name, n, note), " "))
	}
	lost := ""
	if r.Lost > 0 {
		lost = "first: " + strings.Trim(fmt.Sprint(r.FirstLost), "[]")
	}

	row("confirmed", r.Confirmed, fmt.Sprintf("of %d sent", r.Sent))
	row("lost", r.Lost, lost)
	row("duplicated", r.Duplicated, "")
	row("out of order", r.OutOfOrder, "")
	if r.Undelivered > 0 {
		row("undelivered", r.Undelivered, "confirmed, but not in the cloud when the test ended")
	}

	row("retried", r.Retried, "sent again by the publisher after a lost receipt; not an error")
	if r.Kills+r.Cuts > 0 {
		row("faults", r.Kills+r.Cuts, fmt.Sprintf("kills: %d, cuts of the cloud connections: %d", r.Kills, r.Cuts))
	} else {
		row("outages seen", r.Reconnects+r.Stalls,
			fmt.Sprintf("reconnects: %d, pauses in the cloud: %d", r.Reconnects, r.Stalls))
	}

	for _, warning := range r.Warnings {
		fmt.Fprintln(w, "warning:", warning)
	}

	fmt.Fprintf(w, "%s: %s\n", strings.ToUpper(string(r.Verdict)), r.Reason)
}
