package topics

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
)

// nameCommand is like brokerCommand, for a command whose argument is a topic or an MQTT name or filter.
func nameCommand(
	env *command.Env, c *cobra.Command, run func(context.Context, broker, command.Name) (any, func(), error),
) *cobra.Command {
	return brokerCommand(env, c, func(ctx context.Context, b broker, args []string) (any, func(), error) {
		name, err := b.resolve(ctx, args[0])
		if err != nil {
			return nil, nil, err
		}

		return run(ctx, b, name)
	})
}

// resolve parses and resolves an argument. For a topic, StoredIn of the result is that topic.
func (b broker) resolve(ctx context.Context, arg string) (command.Name, error) {
	name, err := command.ParseName(arg)
	if err == nil {
		name, err = b.env.Resolve(ctx, name, b.lookup)
	}

	if name.IsTopic() {
		name.StoredIn = []edge.TopicName{name.Topic}
	}

	return name, err
}

// lookup implements command.Lookup. A namespace that the role may not examine counts as existing.
func (b broker) lookup(ctx context.Context, n command.Name) ([]edge.TopicName, bool, error) {
	if n.IsTopic() && !isNotFound(b.get(ctx, namespacePath(n.Topic.NamespaceName())+"/topics", nil)) {
		return nil, true, nil
	}

	storedIn, err := b.env.MQTTTopics(ctx, b.client, n.MQTT)

	return storedIn, false, err
}

// wholeTopic resolves the argument of a command that changes a whole topic. It refuses an MQTT name, because the
// command would also affect other names.
func (b broker) wholeTopic(ctx context.Context, arg string) (edge.TopicName, error) {
	name, err := b.resolve(ctx, arg)
	if err == nil && !name.IsTopic() {
		err = exit.New(exit.Usage, "an MQTT name is not a topic", name.MQTT,
			"this command acts on a whole topic, and "+describeStorage(name))
	}

	return name.Topic, err
}

// examine returns the statistics of a topic, or of the topic that stores an MQTT name.
func (b broker) examine(ctx context.Context, name command.Name, limits thresholds) (*Topic, error) {
	switch {
	case len(name.StoredIn) > 1:
		return nil, exit.New(exit.Usage, "several topics match", name.MQTT, describeStorage(name)+"; name one of them")
	case !name.IsTopic():
		b.env.Note("showing a whole topic, because %s", describeStorage(name))
	}

	return b.Topic(ctx, name.StoredIn[0], limits)
}

func describeStorage(name command.Name) string {
	return fmt.Sprintf(
		"the messages of %s are stored in %s, together with those of any other name that is stored there",
		name.MQTT, command.ShortNames(name.StoredIn))
}

// partitionsOf is like Partitions, for a resolved name. The topics of MQTT are never partitioned.
func (b broker) partitionsOf(ctx context.Context, name command.Name) ([]edge.TopicName, error) {
	if !name.IsTopic() {
		return name.StoredIn, nil
	}

	return b.Partitions(ctx, name.Topic)
}
