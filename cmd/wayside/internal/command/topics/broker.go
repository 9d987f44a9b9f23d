// Package topics implements the commands that administer the topics, subscriptions, namespaces and
// permissions of a running broker. They call Pulsar's admin API.
//
// Commands look names up before they use them, so that a wrong name gets a suggestion. Destructive
// commands state the number of messages that would be discarded. These numbers are a snapshot: clients
// can publish while the user decides.
//
// The exported structs are the output of --json.
package topics

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/units"
)

// broker administers a running broker. Each method blocks for one or more requests. A destructive method asks
// for confirmation unless its argument yes is set.
type broker struct {
	env    *command.Env
	client *adminclient.Client
}

// brokerCommand completes c as an admin command with --json. run returns the result, and a function that prints
// it as text.
func brokerCommand(
	env *command.Env, c *cobra.Command, run func(context.Context, broker, []string) (any, func(), error),
) *cobra.Command {
	return env.Query(c, func(ctx context.Context, client *adminclient.Client, args []string) (any, func(), error) {
		return run(ctx, broker{env, client}, args)
	})
}

// topicCommand is like brokerCommand, for a command that changes the topic in its first argument.
func topicCommand(
	env *command.Env,
	c *cobra.Command,
	run func(context.Context, broker, edge.TopicName, []string) (any, func(), error),
) *cobra.Command {
	return brokerCommand(env, c, func(ctx context.Context, b broker, args []string) (any, func(), error) {
		topic, err := b.wholeTopic(ctx, args[0])
		if err != nil {
			return nil, nil, err
		}

		return run(ctx, b, topic, args[1:])
	})
}

func (b broker) get(ctx context.Context, path string, result any) error {
	return b.client.Request(ctx, http.MethodGet, path, nil, result)
}

func namespacePath(namespace string) string {
	tenant, name, _ := strings.Cut(namespace, "/")
	return "/admin/v2/namespaces/" + adminclient.Segment(tenant) + "/" + adminclient.Segment(name)
}

func topicPath(t edge.TopicName) string {
	return "/admin/v2/" + t.Domain + "/" + adminclient.Segment(t.Tenant) + "/" + adminclient.Segment(t.Namespace) +
		"/" + adminclient.Segment(t.Local)
}

func subscriptionPath(t edge.TopicName, subscription string) string {
	return topicPath(t) + "/subscription/" + adminclient.Segment(subscription)
}

func isNotFound(err error) bool { return adminclient.Rejected(err, http.StatusNotFound) }

// failed names the action and its object in the error of a rejected request. It returns other
// errors, and nil, unchanged.
func failed(err error, action, name string) error {
	if r, ok := errors.AsType[*adminclient.Rejection](err); ok {
		return exit.New(exit.Failure, "cannot "+action, name, r.Reason)
	}

	return err
}

// ago formats the time since t, or "-" for the zero time.
func ago(t time.Time) string {
	if t.IsZero() {
		return "-"
	}

	return units.Seconds(max(time.Since(t).Seconds(), 0)) + " ago"
}

// fromMillis converts Unix milliseconds, where 0 means never.
func fromMillis(ms int64) time.Time {
	if ms <= 0 {
		return time.Time{}
	}

	return time.UnixMilli(ms).UTC()
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}

	return a
}
