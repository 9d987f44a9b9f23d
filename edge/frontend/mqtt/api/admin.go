package api

import (
	"iter"
	"reflect"
	"strings"
	"time"
)

const (
	// SessionsPath is where a GET returns a SessionPage. Its parameters are search (a part of the
	// client ID), sort (id or backlog), from (an index) and n (the page size).
	SessionsPath = "/admin/v2/wayside/mqtt/sessions"
	// DeleteSessionPath is where a POST of a DeleteRequest deletes sessions. The client ID is in
	// the body because a path cannot hold every ID, such as "..".
	DeleteSessionPath = SessionsPath + "/delete"
	// MaxSessionPage is the largest number of sessions in a SessionPage.
	MaxSessionPage = 200
)

// Status is the MQTT section of the broker's status.
type Status struct {
	Stats
	Largest []Session `json:"largest"` // a few sessions, the largest backlog first
	// Topics says where messages are stored: the first filter that matches an MQTT topic name applies. The last
	// filter is "#", and its topic also stores the names that start with "$".
	Topics []Topic `json:"topics"`
}

// Topic is a topic of the broker that stores the MQTT messages that match Filter.
type Topic struct {
	Filter    string `json:"filter"`
	Topic     string `json:"topic"`     // the full name, with persistent://
	Forwarded bool   `json:"forwarded"` // the uplink is on, and a route forwards the whole topic
}

// SessionPage is a part of the list of sessions. It can be shorter than requested even if more
// sessions follow. Long filters are truncated.
type SessionPage struct {
	Total    int       `json:"total"` // sessions that match the search
	From     int       `json:"from"`  // index of the first of Sessions
	Sessions []Session `json:"sessions"`
}

// DeleteRequest is the body of a POST to DeleteSessionPath. It has either a client ID or a selection. The
// answer to a selection is a DeleteResult.
type DeleteRequest struct {
	ClientID string `json:"clientId,omitempty"`
	Selection
	DryRun bool `json:"dryRun,omitempty"` // only count the selected sessions
}

// Selection selects the sessions that meet all of its conditions. A zero field is no condition.
type Selection struct {
	Match          string `json:"match,omitempty"` // the whole client ID; * stands for any text
	Role           string `json:"role,omitempty"`
	OfflineSeconds int64  `json:"offlineSeconds,omitempty"` // the client has been absent for at least so long
}

// Matches reports whether a session is selected. offline is 0 while its client is connected.
func (s Selection) Matches(clientID, role string, offline time.Duration) bool {
	if (s.Role != "" && s.Role != role) || int64(offline/time.Second) < s.OfflineSeconds {
		return false
	}

	parts := strings.Split(s.Match, "*")
	rest, ok := strings.CutPrefix(clientID, parts[0])
	if len(parts) == 1 {
		return s.Match == "" || s.Match == clientID
	}

	for i := 1; ok && i < len(parts)-1; i++ {
		_, rest, ok = strings.Cut(rest, parts[i])
	}

	return ok && strings.HasSuffix(rest, parts[len(parts)-1])
}

// DeleteResult counts the sessions that a Selection has matched.
type DeleteResult struct {
	Sessions  int   `json:"sessions"`
	Connected int   `json:"connected"` // those among them with a connection
	Backlog   int64 `json:"backlog"`   // their unsent or unacknowledged messages
}

// All yields each counter with its reason, as the label of wayside_mqtt_dropped_total spells it.
func (d Drops) All() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		v := reflect.ValueOf(d)
		for i := range v.NumField() {
			if !yield(v.Type().Field(i).Tag.Get("as"), v.Field(i).Int()) {
				return
			}
		}
	}
}
