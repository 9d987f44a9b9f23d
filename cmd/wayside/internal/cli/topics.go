package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/edge"
	"wayside/edge/units"
)

func (a *App) topicsCommand() *cobra.Command {
	c := group("topics", "List, inspect, create and delete topics",
		a.topicsListCommand(),
		a.topicsStatsCommand(),
		a.topicsPeekCommand(),
		a.topicsKeysCommand(),
		a.topicsCreateCommand(),
		a.topicsDeleteCommand(),
	)
	c.Long = "A topic is named TOPIC (in public/default), TENANT/NAMESPACE/TOPIC or persistent://TENANT/NAMESPACE/TOPIC."
	return c
}

// manageCommand completes c as an admin command with --json. run returns the result, and a function
// that prints it as text.
func (a *App) manageCommand(c *cobra.Command, run func(ctx context.Context, b manage.Broker, args []string) (result any, text func(), err error)) *cobra.Command {
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		result, text, err := run(ctx, manage.Broker{Client: client}, args)
		if err != nil {
			return err
		}
		return a.printResult(*asJSON, result, text)
	})
}

// topicCommand is like manageCommand, for a command whose first argument is a topic.
func (a *App) topicCommand(c *cobra.Command, run func(ctx context.Context, b manage.Broker, topic edge.TopicName, rest []string) (any, func(), error)) *cobra.Command {
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		topic, err := parseTopicName(args[0])
		if err != nil {
			return nil, nil, err
		}
		return run(ctx, b, topic, args[1:])
	})
}

func (a *App) topicsListCommand() *cobra.Command {
	var q manage.TopicQuery
	c := &cobra.Command{
		Use:        "list [TENANT/NAMESPACE]",
		Short:      "List topics with their rates, backlog and size",
		Long:       "Each partition of a partitioned topic has its own row. Rates are averages over one to two minutes.",
		Example:    "  wayside topics list\n  wayside topics list plant/line-1 --sort backlog -n 10",
		Args:       atMost(1, "TENANT/NAMESPACE"),
		SuggestFor: []string{"ls"},
	}
	c.Flags().StringVar(&q.Search, "search", "", "list only topics whose name contains `TEXT`")
	c.Flags().StringVar(&q.Sort, "sort", "name", "sort by `COLUMN`: name, in, out, backlog or stored")
	c.Flags().IntVarP(&q.Limit, "count", "n", 0, "list at most `N` topics (0: all)")
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		if err := oneOf("--sort", q.Sort, "name", "in", "out", "backlog", "stored"); err != nil {
			return nil, nil, err
		}
		if q.Limit < 0 {
			return nil, nil, usageError(c, "-n", "must not be negative; ")
		}
		if len(args) == 1 {
			q.Namespace = args[0]
			if err := manage.CheckNamespaceName(q.Namespace); err != nil {
				return nil, nil, err
			}
		}
		topics, err := b.Topics(ctx, q)
		return topics, func() { manage.PrintTopics(a.Stdout, topics) }, err
	})
}

func (a *App) topicsStatsCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "stats TOPIC",
		Short:      "Show a topic's size, rates, producers, consumers and subscriptions",
		Example:    "  wayside topics stats temperature",
		Args:       exactlyOne("TOPIC"),
		SuggestFor: []string{"show", "info", "describe", "partitioned-stats"},
	}
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, _ []string) (any, func(), error) {
		t, err := b.Topic(ctx, topic, manage.DefaultThresholds())
		return t, func() { t.Print(a.Stdout) }, err
	})
}

func (a *App) topicsPeekCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "peek TOPIC",
		Short:      "Show the newest messages of a topic without consuming them",
		Long:       "Long payloads are truncated, and binary payloads are shown in hexadecimal. To read more or complete messages, use wayside consume with --since or --from earliest.",
		Example:    "  wayside topics peek temperature -n 5",
		Args:       exactlyOne("TOPIC"),
		SuggestFor: []string{"tail", "peek-messages"},
	}
	count := c.Flags().IntP("count", "n", 10, "show `N` messages, at most "+strconv.Itoa(manage.MaxPeek))
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, _ []string) (any, func(), error) {
		if *count < 1 || *count > manage.MaxPeek {
			return nil, nil, exit.New(exit.Usage, "invalid usage", fmt.Sprint("-n ", *count), fmt.Sprintf("expected 1 to %d; use wayside consume for more", manage.MaxPeek))
		}
		messages, err := b.Peek(ctx, topic, *count)
		return messages, func() { manage.PrintMessages(a.Stdout, topic, messages) }, err
	})
}

func (a *App) topicsKeysCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "keys TOPIC",
		Short:      "Show the last value and age of each key, and which keys have fallen silent",
		Long:       "A key is silent if it has published regularly and then stopped for three of its own intervals. The key of an MQTT message is its MQTT topic. The broker knows the keys that it has received since it started.",
		Example:    "  wayside topics keys temperature\n  wayside topics keys mqtt --search plant/line-1/",
		Args:       exactlyOne("TOPIC"),
		SuggestFor: []string{"sensors", "silent", "values"},
	}
	search := c.Flags().String("search", "", "list only keys that contain `TEXT`")
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, _ []string) (any, func(), error) {
		page, err := b.Keys(ctx, topic, *search)
		return page, func() { manage.PrintKeys(a.Stdout, page) }, err
	})
}

func (a *App) topicsCreateCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "create TOPIC",
		Short:      "Create a topic or a partitioned topic",
		Long:       "The namespace must exist. By default, the broker also creates a topic when a client first uses it.",
		Example:    "  wayside topics create temperature\n  wayside topics create plant/line-1/vibration --partitions 4",
		Args:       exactlyOne("TOPIC"),
		SuggestFor: []string{"add", "new", "create-partitioned-topic"},
	}
	partitions := c.Flags().IntP("partitions", "p", 0, "create `N` partitions (0: not partitioned)")
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, _ []string) (any, func(), error) {
		if *partitions < 0 {
			return nil, nil, usageError(c, "--partitions", "must not be negative; ")
		}
		detail := ""
		if *partitions > 0 {
			detail = " with " + units.Count(*partitions, "partition")
		}
		return map[string]any{"name": topic.String(), "partitions": *partitions},
			a.sentence("topic %s created%s", manage.ShortName(topic.String()), detail), b.CreateTopic(ctx, topic, *partitions)
	})
}

func (a *App) topicsDeleteCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "delete TOPIC",
		Short:      "Delete a topic with its partitions, messages, subscriptions and schema",
		Long:       "States how many messages would be discarded and asks for confirmation. It requires --force if messages have not reached the cloud, if clients are connected, or if the topic stores MQTT messages.",
		Example:    "  wayside topics delete temperature\n  wayside topics delete plant/line-1/test --force --yes",
		Args:       exactlyOne("TOPIC"),
		SuggestFor: []string{"rm", "remove", "drop", "delete-partitioned-topic"},
	}
	yes, force := yesFlag(c), c.Flags().Bool("force", false, "disconnect clients, and discard messages that have not reached the cloud")
	return a.topicCommand(c, func(ctx context.Context, b manage.Broker, topic edge.TopicName, _ []string) (any, func(), error) {
		loss, err := b.DeleteTopic(ctx, topic, *force, a.confirmFunc(ctx, *yes))
		return loss, a.sentence("topic %s deleted, discarding %s", manage.ShortName(topic.String()), units.Count(loss.Messages, "message")), err
	})
}
