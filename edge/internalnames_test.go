package edge_test

import (
	"testing"

	"wayside/edge"
)

func TestTextForUsersHasNoInternalNames(t *testing.T) {
	const queue = "persistent://a/b/mqtt (queue of an mqtt route)"
	const command = "run wayside subscriptions delete persistent://a/b/mqtt wayside.copy.home"
	for text, want := range map[string]string{
		"route://a/b/mqtt/home/#":                       queue,
		"read route://a/b/mqtt/+/alarm (high): damaged": "read " + queue + ": damaged",
		"route://a/b/mqtt/home/# is full.":              queue + " is full.",
		`subscription "wayside.copy.home/#" lags`:       `subscription "(mqtt routes)" lags`,
		"wayside.copy:3":                                "(mqtt routes)",
		"persistent://a/b/mqtt--bridge":                 "persistent://a/b/mqtt--bridge",
		command:                                         command,
	} {
		if got := edge.HideInternalNames(text); got != want {
			t.Errorf("HideInternalNames(%q) = %q, want %q", text, got, want)
		}
	}
}
