package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/edge"
	"wayside/edge/units"
)

func (a *App) subscriptionsCommand() *cobra.Command {
	return group("subscriptions", "List, reset and delete subscriptions",
		a.subscriptionsListCommand(), a.subscriptionsResetCommand(), a.subscriptionsDeleteCommand())
}

func (a *App) subscriptionsListCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "list [TOPIC | TENANT/NAMESPACE]",
		Short: "List subscriptions with their backlog, and find stuck and abandoned ones",
		Long: "A subscription is stuck if it has a backlog and a consumer but acknowledges nothing, and abandoned if its backlog has long waited for a consumer. " +
			"System subscriptions belong to the uplink, rules, the MQTT listener or compaction. The time of the last acknowledgement is lost when the broker restarts or unloads the topic.",
		Example:    "  wayside subscriptions list\n  wayside subscriptions list temperature --stuck-after 10s --json",
		Args:       atMost(1, "TOPIC or TENANT/NAMESPACE"),
		SuggestFor: []string{"ls"},
	}
	limits := manage.DefaultThresholds()
	c.Flags().Var((*durationValue)(&limits.Stuck), "stuck-after", "mark a subscription with a consumer after `DURATION` without an acknowledgement")
	c.Flags().Var((*durationValue)(&limits.Abandoned), "abandoned-after", "mark a subscription without a consumer after `DURATION` without an acknowledgement")
	list := func(ctx context.Context, b manage.Broker, args []string) ([]manage.Subscription, error) {
		if len(args) == 0 {
			return b.AllSubscriptions(ctx, "", limits)
		}
		if manage.CheckNamespaceName(args[0]) == nil {
			return b.AllSubscriptions(ctx, args[0], limits)
		}
		name, err := parseTopicName(args[0])
		if err != nil {
			return nil, err
		}
		topic, err := b.Topic(ctx, name, limits)
		if err != nil {
			return nil, err
		}
		return topic.Subscriptions, nil
	}
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		all, err := list(ctx, b, args)
		return all, func() { manage.PrintSubscriptions(a.Stdout, all) }, err
	})
}

func (a *App) subscriptionsResetCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "reset TOPIC SUBSCRIPTION --to POSITION",
		Short: "Move a subscription to replay or skip messages",
		Long: "POSITION is earliest, latest, a duration ago such as 2h, a time such as 2026-03-01T08:00 (local time, unless it is RFC 3339 with a zone), " +
			"or a message ID such as 12:40. The message at POSITION is delivered next, together with the rest of its batch. Only messages that are still stored can be replayed.\n\n" +
			"If the reset would skip unacknowledged messages, it states their number and asks for confirmation. Connected consumers reconnect. System subscriptions cannot be reset, nor can those of Kafka groups with members.",
		Example:    "  wayside subscriptions reset temperature display --to latest\n  wayside subscriptions reset temperature archive --to 2h",
		Args:       exactly("TOPIC", "SUBSCRIPTION"),
		SuggestFor: []string{"seek", "skip", "rewind", "clear", "reset-cursor"},
	}
	to, yes := c.Flags().String("to", "", "the new `POSITION`"), yesFlag(c)
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, args []string) (any, func(), error) {
		target, ok := manage.ParseTarget(*to, time.Now())
		if !ok {
			advice := didYouMean(*to, []string{"earliest", "latest"}, "expected earliest, latest, a message ID such as 12:40, "+manage.TimeSyntax)
			return nil, nil, exit.New(exit.Usage, "invalid usage", strings.TrimSpace("--to "+*to), advice)
		}
		r, err := b.Reset(ctx, topic, args[0], target, a.confirmFunc(ctx, *yes))
		return r, a.sentence("subscription %s reset: %s skipped, %d in the backlog", args[0], units.Count(r.Skipped, "message"), r.Backlog), err
	})
}

func (a *App) subscriptionsDeleteCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "delete TOPIC SUBSCRIPTION",
		Short:      "Delete a subscription and discard its backlog",
		Long:       "States how many messages would be discarded and asks for confirmation. The system subscriptions of the uplink and the MQTT listener cannot be deleted while they are in use.",
		Example:    "  wayside subscriptions delete temperature old-display",
		Args:       exactly("TOPIC", "SUBSCRIPTION"),
		SuggestFor: []string{"rm", "remove", "drop", "unsubscribe"},
	}
	yes, force := yesFlag(c), c.Flags().Bool("force", false, "disconnect consumers, ignore the members of a Kafka group, or delete a system subscription that is no longer in use")
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, args []string) (any, func(), error) {
		loss, err := b.DeleteSubscription(ctx, topic, args[0], *force, a.confirmFunc(ctx, *yes))
		return loss, a.sentence("subscription %s deleted, discarding %s", args[0], units.Count(loss.Messages, "message")), err
	})
}
