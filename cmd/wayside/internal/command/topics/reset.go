package topics

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"time"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/units"
)

// parseTarget parses the position to which a subscription is reset: earliest, latest, a message ID
// or a time for command.ParseTime. The ID of a message in a batch selects the whole batch.
func parseTarget(s string, now time.Time) (target edge.SeekTarget, ok bool) {
	switch {
	case s == "earliest":
		return edge.SeekTarget{Position: edge.Earliest}, true
	case s == "latest":
		return edge.SeekTarget{Position: edge.Latest}, true
	case regexp.MustCompile(`^\d+:\d+(:\d+)?$`).MatchString(s):
		_, err := fmt.Sscanf(s, "%d:%d", &target.Position.Ledger, &target.Position.Entry)
		return target, err == nil
	}

	t, ok := command.ParseTime(s, now)

	return edge.SeekTarget{ByTime: true, Time: t.UnixMilli()}, ok
}

// messageID is a position in Pulsar's admin API.
type messageID struct {
	Ledger int64 `json:"ledgerId"`
	Entry  int64 `json:"entryId"`
}

// resetResult is the outcome of a reset, in messages.
type resetResult struct {
	Skipped int64 `json:"skipped"` // unacknowledged messages that will not be delivered
	Backlog int64 `json:"backlog"` // after the reset
}

// Reset moves a subscription on a topic and all its partitions. It asks for confirmation only if that skips
// messages. It refuses system subscriptions, and those of consumer groups with members.
func (b broker) Reset(
	ctx context.Context, topic edge.TopicName, name string, to edge.SeekTarget, yes bool,
) (r resetResult, err error) {
	found, err := b.subscription(ctx, topic, name)
	if err != nil {
		return r, err
	}

	if owner := found[0].owner; owner.Name != "" {
		return r, exit.New(exit.Failure, "cannot reset system subscription", name, owner.Purpose)
	}

	if group := found[0].group; len(group.Members) > 0 {
		return r, exit.New(exit.Failure, "cannot reset subscription", name,
			groupInUse(group)+", because their next commit would overwrite the offset")
	}

	if !topic.IsPersistent() {
		return r, exit.New(exit.Failure, "cannot reset subscription", name, "a non-persistent topic stores no messages")
	}

	if !to.ByTime && to.Position != edge.Earliest && to.Position != edge.Latest {
		if err := b.checkMessageID(ctx, topic, found[0].topic, to.Position); err != nil {
			return r, err
		}
	}

	for i := range found {
		n, err := b.countSkipped(ctx, &found[i], to)
		if err != nil {
			return r, failed(err, "count the backlog", name)
		}

		r.Skipped += n
	}

	if r.Skipped > 0 {
		object := "subscription " + name + " of " + command.ShortName(topic.String())
		consequence := fmt.Sprintf(
			"Resetting %s discards %s from its backlog. Other subscriptions and the uplink are not affected.",
			object, units.Count(r.Skipped, "unacknowledged message"))
		if err := b.env.Confirm(ctx, yes, "reset "+object, consequence); err != nil {
			return r, err
		}
	}

	for i := range found {
		path := subscriptionPath(found[i].topic, name) + "/resetcursor"
		body := any(messageID(to.Position))
		if to.ByTime {
			path = fmt.Sprint(path, "/", to.Time)
			body = nil
		}

		if err := b.client.Request(ctx, http.MethodPost, path, body, nil); err != nil {
			return r, failed(err, "reset subscription "+name, command.ShortName(found[i].Topic))
		}
	}

	found, err = b.subscription(ctx, topic, name)
	for i := range found {
		r.Backlog += found[i].Backlog
	}

	return r, err
}

// checkMessageID rejects an ID that topic does not store, because the broker accepts any ID and
// moves to the nearest message. partition equals topic unless that is partitioned.
func (b broker) checkMessageID(ctx context.Context, topic, partition edge.TopicName, p edge.Position) error {
	short := command.ShortName(topic.String())
	if partition != topic {
		return exit.New(exit.Usage, "topic is partitioned", short,
			"a message ID belongs to one partition; name it, as in "+command.ShortName(partition.String()))
	}

	if isNotFound(b.get(ctx, fmt.Sprintf("%s/ledger/%d/entry/%d", topicPath(topic), p.Ledger, p.Entry), nil)) {
		return exit.New(exit.Failure, "message not found", p.String(),
			"see wayside topics peek "+short+" for IDs; a time needs a date, as in 2026-03-01T08:00")
	}

	return nil
}

// countSkipped counts the unacknowledged messages of s that precede the target.
func (b broker) countSkipped(ctx context.Context, s *Subscription, to edge.SeekTarget) (skipped int64, err error) {
	switch {
	case to.ByTime:
		var id messageID
		if err := b.get(ctx, fmt.Sprint(topicPath(s.topic), "/messageid/", to.Time), &id); err != nil {
			return 0, err
		}

		to.Position = edge.Position(id)
	case to.Position == edge.Latest:
		return s.Backlog, nil
	case to.Position == edge.Earliest:
		return 0, nil
	}

	for from := (edge.Position{}); ; from = from.Next() { // the broker limits the entries that one request scans
		var scan struct {
			Messages      int64
			Aborted       bool
			LastMessageID string
		}
		path := fmt.Sprintf("%s/analyzeBacklog?waysideFrom=%s&waysideTo=%s", subscriptionPath(s.topic, s.Name), from,
			to.Position.Before())
		if err := b.client.Request(ctx, http.MethodPost, path, nil, &scan); err != nil {
			return 0, err
		}

		skipped += scan.Messages
		if !scan.Aborted {
			return min(skipped, s.Backlog), nil // the scan includes the acknowledged part of a batch
		}

		if _, err := fmt.Sscanf(scan.LastMessageID, "%d:%d", &from.Ledger, &from.Entry); err != nil {
			return 0, exit.New(exit.Unreachable, "invalid response", b.client.URL, "lastMessageId: "+err.Error())
		}
	}
}
