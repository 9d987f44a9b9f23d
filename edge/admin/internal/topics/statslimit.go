package topics

import (
	"net/http"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/memory"
)

// Memory of the parts of a statistics response in bytes, from the snapshot to the JSON text.
const (
	topicStatsBytes        = 2500
	subscriptionStatsBytes = 2500
	consumerStatsBytes     = 1500
	publisherStatsBytes    = 1200
	textCopies             = 4 // Each name and property is copied so often.
)

// statsBudget is the memory that one statistics response may still use, in bytes.
type statsBudget int64

func (s *statsService) newStatsBudget() statsBudget {
	return statsBudget(s.Broker.Memory().Budget().StatsResponse)
}

// charge subtracts the statistics of one topic, and returns an error if they do not fit.
func (b *statsBudget) charge(t *edge.TopicStats, o statsOptions) error {
	n := topicStatsBytes + textCopies*(int64(len(t.Name.Local))+memory.PropertiesBytes(t.Properties))
	for i := range t.Publishers {
		if p := &t.Publishers[i]; o.publishers {
			n += publisherStatsBytes + textCopies*(int64(len(p.Name)+len(p.Version))+memory.PropertiesBytes(p.Metadata))
		}
	}

	for name, sub := range t.Subscriptions {
		n += subscriptionStatsBytes + textCopies*(int64(len(name))+memory.PropertiesBytes(sub.Properties))
		for i := range sub.Consumers {
			if c := &sub.Consumers[i]; o.consumers {
				n += consumerStatsBytes +
					textCopies*(int64(len(c.Name)+len(c.Version)+16*len(c.Ranges))+memory.PropertiesBytes(c.Metadata))
			}
		}
	}

	*b -= statsBudget(n)
	if *b < 0 {
		return rest.Errorf(http.StatusPreconditionFailed,
			"Not enough memory for these statistics: a response may use a fifth of limits.memory; "+
				"set excludePublishers=true, excludeConsumers=true or perPartition=false, or raise limits.memory")
	}

	return nil
}
