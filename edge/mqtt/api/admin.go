package api

import "iter"

const (
	// SessionsPath is where a GET returns a SessionPage. Its parameters are search (a part of the
	// client ID), sort (id or backlog), from (an index) and n (the page size).
	SessionsPath = "/admin/v2/wayside/mqtt/sessions"
	// DeleteSessionPath is where a POST of a DeleteRequest deletes a session. The client ID is in
	// the body because a path cannot hold every ID, such as "..".
	DeleteSessionPath = SessionsPath + "/delete"
	// MaxSessionPage is the largest number of sessions in a SessionPage.
	MaxSessionPage = 200
)

// Status is the MQTT section of the broker's status.
type Status struct {
	Stats
	Largest []Session `json:"largest"` // a few sessions, the largest backlog first
}

// SessionPage is a part of the list of sessions. It can be shorter than requested even if more
// sessions follow. Long filters are truncated.
type SessionPage struct {
	Total    int       `json:"total"` // sessions that match the search
	From     int       `json:"from"`  // index of the first of Sessions
	Sessions []Session `json:"sessions"`
}

// DeleteRequest is the body of a POST to DeleteSessionPath.
type DeleteRequest struct {
	ClientID string `json:"clientId"`
}

// All yields each counter with its reason, as the label of wayside_mqtt_dropped_total spells it.
func (d Drops) All() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for _, c := range []struct {
			reason string
			n      int64
		}{
			{"not_stored", d.NotStored}, {"not_retained", d.NotRetained}, {"unroutable", d.Unroutable}, {"queue_full", d.QueueFull},
			{"session_ended", d.SessionEnded}, {"expired", d.Expired}, {"too_large", d.TooLarge}, {"denied", d.Denied},
			{"unacknowledged", d.Unacknowledged}, {"damaged", d.Damaged},
		} {
			if !yield(c.reason, c.n) {
				return
			}
		}
	}
}
