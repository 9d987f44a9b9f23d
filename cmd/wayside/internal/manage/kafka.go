package manage

import (
	"context"
	"fmt"
	"io"
	"slices"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin/console"
	kafkaapi "wayside/edge/kafka/api"
)

// KafkaGroups returns the named Kafka consumer groups, or all if there are no names. It fails if a
// group does not exist or the Kafka listener is off.
func (b Broker) KafkaGroups(ctx context.Context, names ...string) ([]kafkaapi.Group, error) {
	var status console.Status
	if err := b.get(ctx, console.StatusPath, &status); err != nil {
		return nil, failed(err, "list the Kafka groups", b.Client.URL)
	}
	if status.Sections.Kafka == nil {
		return nil, exit.New(exit.Failure, "the Kafka listener is off", b.Client.URL, "set listen.kafka, or find the groups of earlier runs with wayside subscriptions list")
	}
	all, groups := status.Sections.Kafka.Groups, []kafkaapi.Group{}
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
