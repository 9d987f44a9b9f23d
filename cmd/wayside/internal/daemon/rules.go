package daemon

import (
	"context"
	"fmt"
	"time"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/rules"
	rulesapi "wayside/edge/rules/api"
)

// newRules creates the rules without starting them. Like newUplink, it must run before openBroker.
func (s *server) newRules() (err error) {
	if s.rules, err = rules.New(rules.Options{Rules: s.Rules, Store: s.store, Logger: s.log, Copied: s.store.Copied()}); err != nil {
		return exit.New(exit.Failure, "cannot start the rules", s.dataDir.Path, err.Error())
	}
	return nil
}

// startRules starts the rules. They stop after the front ends and before the uplink.
func (s *server) startRules() error {
	s.rules.Start(s.broker)
	s.push("rules", s.stopRules)
	if len(s.Rules) > 0 {
		s.log.Info("rules", "count", len(s.Rules))
	}
	return nil
}

// rulesStopTimeout is how long a stop waits for the rules' last checkpoints.
const rulesStopTimeout = 2 * time.Second

// stopRules closes the rules. A missing checkpoint is not an error, because it only makes the next
// start replay more input.
func (s *server) stopRules(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rulesStopTimeout)
	defer cancel()
	if s.rules.Close(ctx) != nil {
		s.log.Info("stopped waiting for the rules; the next start continues from their previous checkpoints")
	}
	return nil
}

// ruleProblems returns the health problems of the rules.
func ruleProblems(all []rulesapi.Rule) (l edge.Problems) {
	var rejected, dropped, repeated int64
	var mostRejected, mostDropped rulesapi.Rule
	for _, r := range all {
		switch r.State {
		case rulesapi.Running:
		case rulesapi.WaitingForTime:
			l.Add("rule_waiting_for_time", edge.SeverityInfo, "rule %s waits until the clock is set", r.Name)
		case rulesapi.Failing:
			l.Add("rule_failing", edge.SeverityWarning, "rule %s is failing and retries: %s", r.Name, r.Reason)
		default:
			l.Add("rule_held", edge.SeverityWarning, "rule %s is %s: %s", r.Name, r.State, r.Reason)
		}
		if rejected += r.Rejected; r.Rejected > mostRejected.Rejected {
			mostRejected = r
		}
		if dropped += r.Dropped; r.Dropped > mostDropped.Dropped {
			mostDropped = r
		}
		repeated += r.Repeated
	}
	l.AddIncident("rule_rejected", edge.SeverityWarning, rejected, "message",
		fmt.Sprintf("rejected by rules and copied to their error topics, including by rule %s (%s); see wayside rules list", mostRejected.Name, mostRejected.LastRejection))
	l.AddIncident("rule_input_lost", edge.SeverityError, dropped, "message",
		fmt.Sprintf("dropped before a rule had processed the input, including for rule %s; the log has the cause", mostDropped.Name))
	l.AddIncident("rule_results_repeated", edge.SeverityWarning, repeated, "result",
		"of rules, from the backlog or the open windows of a restored or repaired store, may reach the cloud twice")
	return l
}
