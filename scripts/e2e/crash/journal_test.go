package main

import (
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestRunMustExerciseEveryOperation(t *testing.T) {
	b := newJournal()
	for _, step := range []struct {
		want string
		next func()
	}{
		{"receipt", func() { b.receipt(topics[0], "p", pulsar.NewMessageID(1, 2, -1, -1)) }},
		{"read", func() { b.totals.seen++ }},
		{"acknowledgement", func() { b.ackConfirmed(topics[0], "p") }},
	} {
		if got := b.untested(); !strings.Contains(got, step.want) {
			t.Errorf("untested() = %q, want it to mention %s", got, step.want)
		}

		step.next()
	}

	if got := b.untested(); got != "" {
		t.Errorf("untested() = %q, want none", got)
	}
}

func TestAuditDetectsGapsDuplicatesAndReordering(t *testing.T) {
	for name, c := range map[string]struct {
		payload string
		entry   int64
		want    string
	}{
		"next":                  {"p/1/1/x", 6, ""},
		"other producer":        {"q/1/0/x", 6, ""},
		"decreasing ID":         {"p/1/1/x", 5, "came after"},
		"twice":                 {"p/1/0/x", 6, "is duplicated"},
		"skipped number":        {"p/1/2/x", 6, "is number 2"},
		"missing first message": {"q/1/1/x", 6, "is number 1"},
		"malformed":             {"p", 6, "malformed payload"},
	} {
		p := newJournal().topic[topics[0]]
		seen := map[string]entryID{}
		if err := p.read(fakeMessage{"p/1/0/x", 5}, seen); err != nil {
			t.Fatal(err)
		}

		err := p.read(fakeMessage{c.payload, c.entry}, seen)
		hasUnwantedError := c.want == "" && err != nil
		lacksWantedError := c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want))
		if hasUnwantedError || lacksWantedError {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

// fakeMessage implements message.
type fakeMessage struct {
	payload string
	entry   int64
}

func (m fakeMessage) ID() pulsar.MessageID { return pulsar.NewMessageID(1, m.entry, -1, -1) }

func (m fakeMessage) Payload() []byte { return []byte(m.payload) }
