package topics

import (
	"fmt"

	"wayside/cmd/wayside/internal/command"
	"wayside/edge"
	"wayside/edge/units"
)

// Loss counts the messages and clients that a deletion affects.
type Loss struct {
	Messages   int64 `json:"discardedMessages"`
	NotInCloud int64 `json:"notInCloud"` // the part of Messages that had yet to be forwarded
	Clients    int   `json:"disconnectedClients"`

	subscriptions int                   // durable subscriptions of clients
	unacked       int64                 // the sum of their backlogs
	user          command.Owner         // The owner of a system subscription that needs the topic, if any.
	group         command.ConsumerGroup // The group of a deleted subscription. Its members stay connected.
}

// loss returns the effect of deleting t.
func (t *Topic) loss() Loss {
	loss := Loss{Messages: t.StoredMessages, NotInCloud: t.NotInCloud}
	addresses := map[string]bool{} // a client uses one connection for all partitions
	for _, p := range t.Producers {
		if !edge.IsInternalProducer(p.Name) && p.Address != "" {
			addresses[p.Address] = true
		}
	}

	durable := map[string]bool{}
	for i := range t.Subscriptions {
		s := &t.Subscriptions[i]
		if s.Owner != "" {
			if s.owner.TopicUse != "" {
				loss.user = s.owner
			}

			continue
		}

		for _, c := range s.Consumers {
			addresses[c.Address] = true
		}

		if s.Durable {
			durable[s.Name] = true
			loss.unacked += s.Backlog
		}
	}

	loss.Clients = len(addresses)
	loss.subscriptions = len(durable)

	return loss
}

// needsForce explains why a deletion requires --force, or returns "".
func (l *Loss) needsForce() string {
	switch {
	case l.NotInCloud > 0:
		return fmt.Sprintf(
			"it holds %s that did not reach the cloud yet; see wayside uplink status, or pass --force to discard them",
			units.Count(l.NotInCloud, "message"))
	case l.user.TopicUse != "":
		return l.user.TopicUse + "; pass --force to delete it anyway"
	case l.Clients > 0:
		return fmt.Sprintf("it is in use by %s; stop them, or pass --force to disconnect them",
			units.Count(l.Clients, "client"))
	case len(l.group.Members) > 0:
		return groupInUse(l.group) + ", or pass --force"
	}

	return ""
}

// describe returns sentences for a confirmation. The first one starts with action.
func (l *Loss) describe(action string) []string {
	lines := []string{fmt.Sprintf("%s discards %s.", action, units.Count(l.Messages, "message"))}
	if l.NotInCloud > 0 {
		lines = append(lines, fmt.Sprintf("WARNING: %d of them did NOT reach the cloud, and never will.", l.NotInCloud))
	}

	if l.subscriptions > 0 {
		lines = append(lines, fmt.Sprintf("It also deletes %s with a backlog of %s.",
			units.Count(l.subscriptions, "subscription"), units.Count(l.unacked, "message")))
	}

	if l.user.TopicLoss != "" {
		lines = append(lines, l.user.TopicLoss)
	}

	if l.Clients > 0 {
		lines = append(lines,
			fmt.Sprintf("It disconnects %s. A client that reconnects may create what it uses again.",
				units.Count(l.Clients, "client")))
	}

	if len(l.group.Members) > 0 {
		lines = append(lines,
			fmt.Sprintf("Its %s group has %s. The group's next commit creates the subscription again.",
				l.group.Protocol, units.Count(len(l.group.Members), "member")))
	}

	return lines
}

// groupInUse explains why the subscription of a group with members is not changed.
func groupInUse(g command.ConsumerGroup) string {
	return "its " + g.Protocol + " group has " + units.Count(len(g.Members), "member") + "; stop the group's consumers"
}
