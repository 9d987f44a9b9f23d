package command

import (
	"context"
	"fmt"
	"strings"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/pattern/filter"
)

// MQTTPrefix marks an argument as an MQTT name or filter.
const MQTTPrefix = "mqtt:"

// NameHelp states the rule that ParseName and Resolve implement.
const NameHelp = "A TOPIC is a topic, such as temperature, or an MQTT name or filter, such as home/boiler or 'home/#'. " +
	"A name with three levels is the topic TENANT/NAMESPACE/TOPIC if that namespace exists. " +
	"To be explicit, write mqtt:NAME or persistent://TENANT/NAMESPACE/TOPIC."

// Name is an argument that names a topic, or messages by an MQTT name or filter. If both Topic and MQTT are
// set, only the broker can decide which is meant; see [Env.Resolve].
type Name struct {
	Topic edge.TopicName // zero if the argument cannot be a topic
	MQTT  string         // empty if it cannot be an MQTT name or filter
	// StoredIn lists the topics that store the messages of MQTT. Resolve sets it.
	StoredIn []edge.TopicName
}

// IsTopic reports whether n is, or can be, a topic.
func (n *Name) IsTopic() bool { return n.Topic != edge.TopicName{} }

// ParseName determines what an argument can mean by its form alone.
func ParseName(arg string) (Name, error) {
	text, explicit := strings.CutPrefix(arg, MQTTPrefix)
	topic, topicErr := ParseTopic(arg)
	levels := "/" + text + "/"
	switch hasWildcard := strings.Contains(levels, "/+/") || strings.Contains(levels, "/#/"); {
	case strings.Contains(arg, "://"), !explicit && !hasWildcard && !strings.Contains(arg, "/"):
		return Name{Topic: topic}, topicErr
	case explicit, hasWildcard:
	case strings.Contains(arg, "*") && topicErr != nil:
		return Name{}, exit.New(exit.Usage, "invalid pattern", arg,
			"a * may appear only in the last part of TOPIC or TENANT/NAMESPACE/TOPIC; the wildcards of MQTT are + and #")
	case topicErr == nil && (strings.Contains(arg, "*") || filter.ValidateName(arg) != nil):
		return Name{Topic: topic}, nil
	case topicErr == nil:
		return Name{Topic: topic, MQTT: arg}, nil
	}

	if err := filter.ValidateFilter(text); err != nil {
		return Name{}, exit.New(exit.Usage, "invalid MQTT topic filter", arg, err.Error())
	}

	return Name{MQTT: text}, nil
}

// Lookup asks a broker which topics store the messages of n.MQTT, and whether the namespace of n.Topic exists.
type Lookup func(ctx context.Context, n Name) (storedIn []edge.TopicName, hasNamespace bool, err error)

// Resolve returns n as either a topic, or an MQTT name or filter with the topics that store its messages. A name that
// could be either is a topic, unless the broker lacks its namespace and stores MQTT messages.
func (env *Env) Resolve(ctx context.Context, n Name, lookup Lookup) (Name, error) {
	if n.MQTT == "" {
		return n, nil
	}

	storedIn, hasNamespace, err := lookup(ctx, n)
	switch {
	case n.IsTopic() && (hasNamespace || len(storedIn) == 0): // The command reports a failure when it uses the topic.
		return Name{Topic: n.Topic}, nil
	case err != nil:
		return n, err
	case len(storedIn) == 0:
		return n, exit.New(exit.Failure, "the broker stores no MQTT messages with this name", n.MQTT,
			"check listen.mqtt, or name a topic; in a cloud topic, the MQTT name is the key, as in "+
				"wayside consume TOPIC '#' and wayside produce TOPIC -k NAME")
	}

	return Name{MQTT: n.MQTT, StoredIn: storedIn}, nil
}

// MQTTTopics returns the topics that store the messages of an MQTT name or filter. It uses the admin API.
func (env *Env) MQTTTopics(ctx context.Context, client *adminclient.Client, name string) ([]edge.TopicName, error) {
	for i := range env.Components {
		if topicsOf := env.Components[i].MQTTTopics; topicsOf != nil {
			return topicsOf(ctx, client, name)
		}
	}

	return nil, nil
}

// MQTTHint explains how to use the name of a topic as an MQTT name.
func MQTTHint(topic edge.TopicName) string {
	return "for an MQTT name, write " + MQTTPrefix + ShortName(topic.String())
}

// ShortNames returns the short names of topics, separated by commas.
func ShortNames(topics []edge.TopicName) string {
	names := make([]string, len(topics))
	for i, topic := range topics {
		names[i] = ShortName(topic.String())
	}

	return strings.Join(names, ", ")
}

// ShortenNames replaces the fully qualified topic names in a text by short ones.
func ShortenNames(text string) string {
	const other, full = edge.NonPersistent + "://", edge.Persistent + "://"
	return strings.NewReplacer(other, other, full+DefaultNamespace+"/", "", full, "").Replace(text)
}

// Note writes a remark to standard error.
func (env *Env) Note(format string, args ...any) {
	fmt.Fprintln(env.Stderr, "note:", tty.Escape(fmt.Sprintf(format, args...)))
}
