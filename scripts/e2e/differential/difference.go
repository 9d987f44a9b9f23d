package main

import (
	"path"
	"regexp"
)

// kind classifies a known difference. There is no kind for nondeterminism: scenarios must be
// deterministic on Pulsar, which the -self flag verifies.
type kind string

const (
	// deliberate means that Pulsar's behavior is a bug or unspecified, and Wayside differs on
	// purpose.
	deliberate kind = "deliberate"
	// missing means that Wayside does not implement the behavior yet.
	missing kind = "missing"
)

// A difference is a known way in which the brokers differ.
type difference struct {
	name      string
	kind      kind
	scenarios string // a path.Match pattern of the scenarios in which it may occur; "" matches all
	rare      bool   // does not occur in every run
	// pulsar and wayside are regular expressions. Each must match all events of one stream in one
	// step, joined by "; ".
	pulsar, wayside string
	cause           string
}

// explain returns the known difference that covers a finding, or nil.
func explain(table []difference, f *finding) *difference {
	for i := range table {
		if table[i].covers(f) {
			return &table[i]
		}
	}

	return nil
}

func (d *difference) covers(f *finding) bool {
	if d.scenarios != "" {
		if ok, err := path.Match(d.scenarios, f.scenario); err != nil || !ok {
			return false
		}
	}

	return fullMatch(d.pulsar, f.pulsar) && fullMatch(d.wayside, f.wayside)
}

// fullMatch reports whether pattern matches all of text.
func fullMatch(pattern, text string) bool {
	re, err := regexp.Compile(`^(?s:` + pattern + `)$`)
	return err == nil && re.MatchString(text)
}
