package edge

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Severity ranks a Problem.
type Severity string

// The severities, from least to most severe.
const (
	SeverityInfo     Severity = "info"     // intended or harmless; the broker stays healthy
	SeverityWarning  Severity = "warning"  // needs a person, or will if it lasts
	SeverityError    Severity = "error"    // messages were lost or not delivered
	SeverityCritical Severity = "critical" // publishes are refused; the broker is not ready
)

// Problem is one item of the broker's health. It is either a condition, which ends when its
// cause does, or an incident (Count > 0), which is a past event.
type Problem struct {
	// Code identifies the kind of problem for scripts and alerts. Codes are stable,
	// snake_case, and listed in docs/reference/health.md.
	Code     string   `json:"code"`
	Severity Severity `json:"severity"`
	// Message is one sentence that says what is wrong and what to do.
	Message string `json:"message"`
	// Finding is the Message of a condition without its advice.
	Finding string `json:"-"`
	// Setting is the setting whose value or file has caused a condition, or "".
	Setting string `json:"-"`
	// Count is the number of occurrences of an incident, and 0 for a condition.
	Count int64 `json:"count,omitempty"`
	// Unit is the singular noun that Count counts. If it is set, Message continues the counted
	// noun and must fit both singular and plural: "3 messages" + " dead-lettered; ...".
	Unit string `json:"-"`
	// Waiting is the number of undelivered messages that a condition is about, if it counts them.
	Waiting int64 `json:"-"`
	// Loss marks an incident that lasts until an operator acknowledges it. Others end a day after their last
	// occurrence.
	Loss bool `json:"-"`
	// Reason distinguishes incidents that share a Code. Health shows them as one problem, with the count of each.
	// Conditions that share a Code and a Reason have the same cause, whatever details their messages give.
	Reason string `json:"-"`
}

// Problems is a list of problems with at most one incident per code and reason.
type Problems []Problem

// Add appends a condition with the given finding. code may have the form "code/reason". The result is valid until the
// next change of ps.
func (ps *Problems) Add(code string, severity Severity, format string, args ...any) *Problem {
	finding := fmt.Sprintf(format, args...)
	p := Problem{Severity: severity, Message: finding, Finding: finding}
	p.Code, p.Reason, _ = strings.Cut(code, "/")
	*ps = append(*ps, p)

	return &(*ps)[len(*ps)-1]
}

// Advise adds what to do to the message of a condition, and returns p.
func (p *Problem) Advise(format string, args ...any) *Problem {
	p.Message += "; " + fmt.Sprintf(format, args...)
	return p
}

// AddIncident appends an incident that has occurred count times since the process started.
// It does nothing if count is 0. code may have the form "code/reason". See Problem for unit and message.
// It is for events that lose nothing; see AddLoss.
func (ps *Problems) AddIncident(code string, severity Severity, count int64, unit, message string) {
	if count > 0 {
		p := Problem{Severity: severity, Message: message, Count: count, Unit: unit}
		p.Code, p.Reason, _ = strings.Cut(code, "/")
		*ps = append(*ps, p)
	}
}

// AddLoss is like AddIncident for a loss, which lasts until it is acknowledged.
func (ps *Problems) AddLoss(code string, severity Severity, count int64, unit, message string) {
	if ps.AddIncident(code, severity, count, unit, message); count > 0 {
		(*ps)[len(*ps)-1].Loss = true
	}
}

// CommandLine returns command with arguments that clients may have chosen, so that a person can paste it into a shell.
func CommandLine(command string, args ...string) string {
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		command += " --"
	}

	for _, arg := range args {
		command += " " + ShellLine(arg)
	}

	return command
}

// ShellLine joins words to a line for a POSIX shell, and quotes those that need it.
func ShellLine(words ...string) string {
	quoted := slices.Clone(words)
	for i, word := range words {
		if !plainWord.MatchString(word) {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}

	return strings.Join(quoted, " ")
}

// plainWord matches what a shell does not interpret, and a reader does not take for the end of a sentence.
// zsh expands a leading =.
var plainWord = regexp.MustCompile(`^([\w./:@+-][\w./:@=+-]*)?\w$`)

// HumanBytes formats n bytes for a message, in binary units with one decimal place.
func HumanBytes(n int64) string {
	value := float64(n)
	names := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	i := 0
	for value >= 1024 && i < len(names)-1 {
		value /= 1024
		i++
	}

	if i == 0 {
		return strconv.FormatInt(n, 10) + " B"
	}

	return strconv.FormatFloat(value, 'f', 1, 64) + " " + names[i]
}

// Damage reports what a store has found to be unreadable since it was opened. The store
// finds most structural damage while opening. It finds a corrupt entry when a consumer
// first reads it.
type Damage struct {
	// Messages and Entries count stored data that is lost, whether or not a subscription
	// had acknowledged it. Each message counts once, also across restarts.
	// If a ledger's metadata is lost too, Entries is an estimate.
	Messages int64 `metric:"wayside_store_lost_messages_total" help:"Stored messages found to be lost to storage damage."`
	Entries  int64
	// Topics lists the topics with the largest losses, largest first, at most MaxDamageTopics.
	Topics []TopicLoss
	// Uncounted reports that the records needed to count the loss are themselves lost,
	// for example with the main file. Messages is then an estimate.
	Uncounted bool
	// TornCommit reports that opening discarded an incomplete last commit. If a power cut
	// interrupted it, nothing is lost. A device that ignores flushes tears acknowledged commits too.
	TornCommit bool
	// Metadata counts corrupt or lost subscription states, topic properties, producer
	// sequences and values.
	Metadata int64 `metric:"wayside_store_lost_metadata_total" help:"Metadata records found to be lost to storage damage."`
	// Quarantined counts topics that refuse writes until the next start repairs them.
	Quarantined int
	// Values lists the keys of the values that were corrupt at opening. ScanValues skips them.
	Values []string
}

// MaxDamageTopics bounds Damage.Topics.
const MaxDamageTopics = 20

// TopicLoss is one topic's share of a Damage.
type TopicLoss struct {
	Topic    string `json:"topic"`
	Messages int64  `json:"messages"`
	Entries  int64  `json:"entries"`
}

// Health code topic_quarantined (Storage, error): A damaged topic refuses writes.
// Action: Restart the broker to repair it.

// Health code commit_discarded (Storage, info): The start discarded an incomplete last commit. Shown until the next
// start.
// Action: This is normal after a power cut. The commit held no acknowledged messages, unless the storage device
// ignores syncs or has [damaged that commit](docs/concepts/storage.md#damage). If there was no power cut, check the
// storage device.

// Health code messages_lost (Losses, error): Stored messages, or records of MQTT queues, sessions or retained
// messages, are lost to storage damage. Each counts once; `wayside status --all` names the topics. If a route or a
// rule still needed the message, `uplink_messages_lost` or `rule_input_lost` counts it too.

// Health code metadata_lost (Losses, error): A subscription's position, a policy, a schema or other metadata is lost.
// The log names each one and its replacement.

// AddProblems appends the health problems that d causes.
func (d *Damage) AddProblems(problems *Problems) {
	if d.Messages > 0 {
		worst := d.Topics[0]
		problems.AddLoss("messages_lost", SeverityError, d.Messages, "message",
			fmt.Sprintf("lost to storage damage, including %d of %s; check the storage device with wayside doctor",
				worst.Messages, worst.Topic))
	}

	if d.Uncounted {
		problems.AddLoss("storage_damaged/uncounted", SeverityError, 1, "",
			"an unknown number of messages may be lost, because the records that count them are damaged; see the log")
	}

	if d.TornCommit {
		problems.Add("commit_discarded", SeverityInfo, "an incomplete last commit was discarded at startup").
			Advise(
				"this is normal after a power cut, " +
					"otherwise check the storage device with wayside doctor")
	}

	problems.AddLoss("metadata_lost", SeverityError, d.Metadata, "record",
		"of subscriptions, policies or other metadata lost to storage damage; the log names each one")
	if d.Quarantined > 0 {
		problems.Add("topic_quarantined", SeverityError, "%d damaged topics refuse writes", d.Quarantined).
			Advise("restart the broker to repair them")
	}
}
