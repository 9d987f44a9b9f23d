package manage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/admin/console"
	kafkaapi "wayside/edge/frontend/kafka/api"
	"wayside/edge/units"
)

// KafkaGroups returns the named Kafka consumer groups, or all if there are no names. It fails if a
// group does not exist or the Kafka listener is off.
func (b Broker) KafkaGroups(ctx context.Context, names ...string) ([]kafkaapi.Group, error) {
	var status console.Status
	if err := b.get(ctx, console.StatusPath, &status); err != nil {
		return nil, failed(err, "list the Kafka groups", b.Client.URL)
	}
	section, err := console.Section[kafkaapi.Status](status.Sections, "kafka")
	if err != nil {
		return nil, err
	}
	if section == nil {
		return nil, exit.New(exit.Failure, "the Kafka listener is off", b.Client.URL, "set listen.kafka, or find the groups of earlier runs with wayside subscriptions list")
	}
	all, groups := section.Groups, []kafkaapi.Group{}
	if len(names) == 0 {
		return append(groups, all...), nil
	}
	var known []string
	for i := range all {
		known = append(known, all[i].Name)
	}
	for _, name := range names {
		i := slices.Index(known, name)
		if i < 0 {
			return nil, notFound("Kafka group", name, known, "see wayside clients groups")
		}
		groups = append(groups, all[i])
	}
	return groups, nil
}

// addKafkaMembers adds the members of each Kafka group to the consumers of its subscriptions, whose
// statistics omit them. It adds none if the listener is off or the role may not read the status.
func (b Broker) addKafkaMembers(ctx context.Context, subscriptions []Subscription) error {
	if !slices.ContainsFunc(subscriptions, func(s Subscription) bool { return strings.HasPrefix(s.Name, kafkaapi.SubscriptionPrefix) }) {
		return nil
	}
	groups, err := b.KafkaGroups(ctx)
	if e, ok := errors.AsType[*exit.Error](err); ok && e.Code == exit.Failure {
		return nil
	}
	if err != nil {
		return err
	}
	members := map[string][]kafkaapi.Member{}
	for i := range groups {
		members[kafkaapi.SubscriptionPrefix+groups[i].Name] = groups[i].Members
	}
	for i := range subscriptions {
		s := &subscriptions[i]
		s.kafkaMembers = len(members[s.Name])
		for _, m := range members[s.Name] {
			s.Consumers = append(s.Consumers, Consumer{Name: m.ID, Address: m.Address, Library: "Kafka"})
		}
	}
	return nil
}

// kafkaGroupInUse explains why the subscription of a group with members is not changed.
func kafkaGroupInUse(members int) string {
	return "its Kafka group has " + units.Count(members, "member") + "; stop the group's consumers"
}

// PrintKafkaGroups writes a table of groups, with indent before each line.
func PrintKafkaGroups(w io.Writer, indent string, groups []kafkaapi.Group) {
	rows := [][]string{{"GROUP", "STATE", "MEMBERS", "PARTITIONS", "LAG", "EXPIRES IN"}}
	for i := range groups {
		g, expires := &groups[i], "-"
		if g.ExpiresInSeconds > 0 {
			expires = units.Seconds(float64(g.ExpiresInSeconds))
		}
		rows = append(rows, []string{g.Name, g.State, fmt.Sprint(len(g.Members)), fmt.Sprint(len(g.Offsets)), fmt.Sprint(g.Lag()), expires})
	}
	tty.Table(w, indent, rows)
}

// PrintKafkaGroup writes one group with its members and offsets.
func PrintKafkaGroup(w io.Writer, g *kafkaapi.Group) {
	PrintKafkaGroups(w, "", []kafkaapi.Group{*g})
	members, offsets := [][]string{{"MEMBER", "CLIENT ID", "ADDRESS"}}, [][]string{{"TOPIC", "PARTITION", "OFFSET", "LAG"}}
	for _, m := range g.Members {
		members = append(members, []string{m.ID, m.ClientID, m.Address})
	}
	for _, o := range g.Offsets {
		offsets = append(offsets, []string{o.Topic, fmt.Sprint(o.Partition), fmt.Sprint(o.Offset), fmt.Sprint(o.Lag)})
	}
	for _, rows := range [][][]string{members, offsets} {
		if len(rows) > 1 {
			fmt.Fprintln(w)
			tty.Table(w, "", rows)
		}
	}
}
