package topics

import "wayside/edge/admin/rest"

// addPublishers adds the producers of a partition to sum by position. A producer can have a
// different name on each partition, so the sum has no names, as in Pulsar 4.0.7.
func addPublishers(sum, more []publisherStats) []publisherStats {
	for i, p := range more {
		if i == len(sum) {
			sum = append(sum, publisherStats{})
		}

		s := &sum[i]
		s.RateIn += p.RateIn
		s.ThroughputIn += p.ThroughputIn
		s.AverageSize = rate(averageSize(float64(s.ThroughputIn), float64(s.RateIn)))
	}

	return sum
}

// addConsumers adds the consumers of a partition to sum by name, because a client uses one name on
// all partitions. Consumers with equal names are matched in order. As in Pulsar 4.0.7, the sum
// omits timestamps and the fields of a connection.
func addConsumers(sum, more []consumerStats) []consumerStats {
	unmatched := make(map[string][]int, len(sum))
	for i, c := range sum {
		unmatched[c.Name] = append(unmatched[c.Name], i)
	}

	for _, c := range more {
		i := len(sum)
		if p := unmatched[c.Name]; len(p) > 0 {
			i = p[0]
			unmatched[c.Name] = p[1:]
		} else {
			sum = append(sum, consumerStats{
				Name:             c.Name,
				LastAckedTime:    rest.FormatMillis(0),
				LastConsumedTime: rest.FormatMillis(0),
			})
		}

		sum[i].add(&c)
	}

	return sum
}

func (c *consumerStats) add(o *consumerStats) {
	c.RateOut += o.RateOut
	c.ThroughputOut += o.ThroughputOut
	c.BytesOut += o.BytesOut
	c.MessagesOut += o.MessagesOut
	c.RateRedeliver += o.RateRedeliver
	c.Permits += o.Permits
	c.Unacked += o.Unacked
	c.Blocked = c.Blocked || o.Blocked
}
