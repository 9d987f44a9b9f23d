package downlink

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"wayside/edge"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
)

// The protocol does not identify a cluster. One cluster can have many URLs, and two clusters can use the same message
// IDs. After an edit of the URL, a downlink therefore looks for an entry that it has received before.
//
// Pulsar deletes whole ledgers, oldest first. While it can deliver any stored entry again, it also has the sample,
// which is from the newest ledger. So without the sample, nothing can be repeated, and the cluster can be treated as
// new.

// sampleBytes is how much of an entry is hashed. That includes its checksum and its publish time.
const sampleBytes = 1 << 10

func sampleOf(at edge.Position, entry []byte) route.Sample {
	sum := sha256.Sum256(entry[:min(len(entry), sampleBytes)])
	return route.Sample{At: at, Sum: binary.BigEndian.Uint64(sum[:])}
}

// takeSample records an entry that is about to be stored. It blocks on the store for the first entry of a ledger.
func (w *Worker) takeSample(s *subscription, f *frame) {
	partition := int(f.consumer.id)
	last, exists := s.cluster.Samples[partition]
	at := remote.PositionOf(f.cmd.GetMessage().GetMessageId())
	isRedelivery := exists && at.Less(last.At) && !f.consumer.end.Less(last.At)
	if isRedelivery {
		return
	}

	s.cluster.Samples[partition] = sampleOf(at, f.data)
	if !exists || at.Ledger != last.At.Ledger {
		w.savePositions(s)
	}
}

// identifyCluster sets s.cluster. It removes the subscription and the positions of another cluster from last.
func (s *subscription) identifyCluster(d *route.DownlinkRule, last *route.Opened) (err error) {
	known := last.Cluster
	isSame := known.URL == s.cfg.URL
	if !isSame {
		if isSame, err = s.hasSample(d, known.Samples); err != nil {
			return err
		}
	}

	s.cluster = route.Cluster{URL: s.cfg.URL, Name: s.cfg.URL, Samples: map[int]route.Sample{}}
	if isSame {
		s.cluster.Name = known.Name
		maps.Copy(s.cluster.Samples, known.Samples)
		return nil
	}

	if known.URL != "" && known.Samples == nil {
		s.warnOfPosition("uplink.url has changed together with an upgrade, so a downlink takes it for another cluster; "+
			"unacknowledged messages may be stored twice", "from", d.Source.String())
	}

	if last.Subscription != "" && last.Subscription != d.Subscription {
		s.warnOfPosition(
			"uplink.url may name another cluster, so a downlink leaves the messages of its former subscription",
			"from", d.Source.String(), "former", last.Subscription)
	}

	last.Subscription = "" // looking at its backlog would create it
	last.Positions = nil
	if s.cluster.Name == known.Name { // the former cluster once had this URL
		s.cluster.Name += " after " + known.URL
	}

	return nil
}

// hasSample reports whether the cloud topic has one of the samples. It blocks until the cloud has answered.
func (s *subscription) hasSample(d *route.DownlinkRule, samples map[int]route.Sample) (found bool, _ error) {
	for _, partition := range slices.Sorted(maps.Keys(samples)) {
		if found || partition >= max(s.partitions, 1) {
			break
		}

		topic := d.Source
		if s.partitions > 0 {
			topic = topic.WithPartition(partition)
		}

		sample := samples[partition]
		tail := remote.Tail{Topic: topic.String(), From: sample.At, Subscription: d.Subscription, Permits: 1}
		err := s.cfg.readTail(tail, func(at edge.Position, entry []byte) bool {
			found = sampleOf(at, entry) == sample
			return at.Less(sample.At)
		})
		if isUnreadable(err) {
			s.warnOfPosition(
				"the cloud does not serve a reader, so a downlink takes the new uplink.url for another cluster; "+
					"unacknowledged messages may be stored twice", "from", topic.String(), "err", err)
			break
		}

		if err != nil {
			return false, fmt.Errorf("look for a received message: %w", err)
		}
	}

	return found, nil
}
