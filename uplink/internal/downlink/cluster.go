package downlink

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"wayside/edge"
	"wayside/uplink/cloud"
	"wayside/uplink/internal/route"
)

// The protocol does not identify a cluster. One cluster can have many URLs, one URL can lead to a new store, and two
// stores can use the same message IDs. A downlink therefore looks for a sample, an entry that it has received before:
// after an edit of the URL, and before it skips or drops an entry because of its message ID.
//
// Pulsar deletes whole ledgers, oldest first. While it can deliver any stored entry again, it also has the sample,
// which is from the newest ledger. So without the sample, nothing can be repeated, and the cluster can be treated as
// new. The exception is a cloud that was restored from a backup; see receivedUpTo.

const (
	// sampleBytes is how much of an entry is hashed. That includes its checksum and its publish time.
	sampleBytes = 1 << 10
	// sampledLedgers bounds route.Samples.Firsts.
	sampledLedgers = 8
)

func sampleOf(at edge.Position, entry []byte) route.Sample {
	sum := sha256.Sum256(entry[:min(len(entry), sampleBytes)])
	return route.Sample{At: at, Sum: binary.BigEndian.Uint64(sum[:])}
}

// takeSample records an entry that is about to be stored. It blocks on the store for the first entry of a ledger.
func (w *Worker) takeSample(s *subscription, f *frame) {
	partition := int(f.consumer.id)
	samples, exists := s.cluster.Samples[partition]
	at := cloud.PositionOf(f.cmd.GetMessage().GetMessageId())
	isRedelivery := exists && at.Less(samples.At) && !f.consumer.end.Less(samples.At)
	m, err := parseCloudEntry(f.data)
	mayBeDamaged := errors.Is(err, errUnverified) && f.size == len(f.data) // the cloud may have other bytes
	if isRedelivery || mayBeDamaged {
		return
	}

	samples.Sample = sampleOf(at, f.data)
	samples.Published = max(samples.Published, m.PublishTime)

	firsts := samples.Firsts
	isFirst := len(firsts) == 0 || firsts[len(firsts)-1].At.Ledger != at.Ledger
	if isFirst {
		samples.Firsts = append(slices.Clone(firsts[max(len(firsts)+1-sampledLedgers, 0):]), samples.Sample)
	}

	s.cluster.Samples[partition] = samples
	if isFirst {
		w.savePositions(s)
	}
}

// sampleStart records the entry after which a consumer begins, so that it skips nothing in another store.
func (s *subscription) sampleStart(c *consumer, d *route.DownlinkRule) error {
	if c.done.Entry < 0 {
		return nil
	}

	sample, err := s.readSample(d, c.topic, c.done)
	if isUnreadable(err) { // the first received entry becomes the sample
		return nil
	}

	samples := route.Samples{Sample: sample}
	if sample.Sum != 0 {
		samples.Firsts = []route.Sample{sample}
	}

	s.cluster.Samples[int(c.id)] = samples

	return err
}

// identifyCluster sets s.cluster. It removes the positions of another cluster from last.
func (s *subscription) identifyCluster(d *route.DownlinkRule, last *route.Opened) (err error) {
	known := last.Cluster
	isSame := known.URL == s.cfg.URL // verifyStore checks that once the subscription is open
	if !isSame {
		if isSame, err = s.hasSample(d, known.Samples); err != nil {
			return err
		}
	}

	if isSame {
		s.cluster = route.Cluster{URL: s.cfg.URL, Name: known.Name, Samples: map[int]route.Samples{}}
		maps.Copy(s.cluster.Samples, known.Samples)
		return nil
	}

	if known.URL != "" && known.Samples == nil {
		s.warnOfPosition("uplink.url has changed together with an upgrade, so a downlink takes it for another cluster; "+
			"unacknowledged messages may be stored twice", "from", d.Source.String())
	}

	s.isUnrecognized = true
	s.formerPositions = last.Positions
	s.beginCluster(last)

	return nil
}

// beginCluster gives s.cluster a name that no former cluster has had, and removes the positions from last. The name
// follows from the former one, so it is the same if a crash precedes its save.
func (s *subscription) beginCluster(last *route.Opened) {
	s.cluster = route.Cluster{URL: s.cfg.URL, Name: s.cfg.URL, Samples: map[int]route.Samples{}}
	if former := last.Cluster.Name; former != "" {
		sum := sha256.Sum256([]byte(former))
		s.cluster.Name += fmt.Sprintf(" after %x", sum[:8])
	}

	last.Positions = nil
}

// hasSample reports whether the cloud topic has one of the samples. It blocks until the cloud has answered.
func (s *subscription) hasSample(d *route.DownlinkRule, samples map[int]route.Samples) (found bool, _ error) {
	for _, partition := range slices.Sorted(maps.Keys(samples)) {
		if found || partition >= max(s.partitions, 1) {
			break
		}

		topic := d.Source
		if s.partitions > 0 {
			topic = topic.WithPartition(partition)
		}

		want := samples[partition].Sample
		got, err := s.readSample(d, topic, want.At)
		if isUnreadable(err) {
			s.warnOfPosition(
				"the cloud does not serve a reader, so a downlink takes the new uplink.url for another cluster; "+
					"unacknowledged messages may be stored twice", "from", topic.String(), "err", err)
			break
		}

		if err != nil {
			return false, err
		}

		found = got == want && got.Sum != 0
	}

	return found, nil
}

// readSample returns the sample of the entry at a position. Its Sum is 0 if the cloud has no such entry.
func (s *subscription) readSample(d *route.DownlinkRule, topic edge.TopicName, p edge.Position) (route.Sample, error) {
	sample := route.Sample{At: p}
	tail := cloud.Tail{Topic: topic.String(), From: p, Subscription: d.Subscription, Permits: 1}
	err := s.cfg.readTail(tail, func(at edge.Position, entry []byte) bool {
		if at == p {
			sample = sampleOf(at, entry)
		}

		return at.Less(p)
	})
	if err != nil {
		return sample, fmt.Errorf("look for a received message: %w", err)
	}

	return sample, nil
}

// verifyStore begins a new cluster if the URL leads to another store than before. The consumers must be open. Each
// then skips only the entries that the downlink has received from the former store.
func (s *subscription) verifyStore(d *route.DownlinkRule, last *route.Opened) (err error) {
	isReplaced := false
	for i := 0; i < len(s.consumers) && !isReplaced; i++ {
		if isReplaced, err = s.isReplaced(s.consumers[i], d); err != nil {
			return err
		}
	}

	if !isReplaced {
		return nil
	}

	for _, c := range s.consumers {
		upTo, err := s.receivedUpTo(c, d)
		if err != nil && !isUnreadable(err) {
			return fmt.Errorf("look for received messages: %w", err)
		}

		c.done = edge.Max(c.done, upTo)
	}

	s.cfg.Logger.Warn("the cloud has lost the last message of a downlink, as when its store is replaced or restored; "+
		"send the commands again that were waiting there", "from", d.Source.String())
	s.beginCluster(last)

	return nil
}

// isReplaced reports whether the message IDs of the received entries can mean other entries in a partition now. It
// needs no reader after an ordinary reconnect.
func (s *subscription) isReplaced(c *consumer, d *route.DownlinkRule) (bool, error) {
	samples, exists := s.cluster.Samples[int(c.id)]
	want := samples.Sample
	if !exists || c.mark == want.At || c.mark.Ledger > want.At.Ledger { // all further entries have new IDs
		return false, nil
	}

	// After a crash, the sample can be older than the last entry of its ledger that is stored or acknowledged.
	isAcked := want.At.Less(c.mark)
	got, err := s.readSample(d, c.topic, want.At)

	switch {
	case isUnreadable(err) && isAcked:
		return false, nil
	case isUnreadable(err):
		s.warnOfPosition("the cloud does not serve a reader, so a downlink cannot verify that it has the same store; "+
			"if you have replaced that, send the recent commands again", "from", c.topic.String(), "err", err)

		return c.end.Less(want.At), nil
	case got.Sum == 0:
		return !isAcked, err
	default:
		return got != want, err
	}
}

// receivedUpTo returns the last entry that a cloud from a backup shares with the store that the downlink has read, or
// edge.Earliest. Such a cloud lacks the newest sample, but has the first ones of older ledgers. It may have continued
// the last of those ledgers with new entries, which were published after all received ones.
func (s *subscription) receivedUpTo(c *consumer, d *route.DownlinkRule) (upTo edge.Position, err error) {
	upTo = edge.Earliest
	samples := s.cluster.Samples[int(c.id)]
	first := slices.IndexFunc(samples.Firsts, func(f route.Sample) bool { return f.At.Ledger >= c.mark.Ledger })
	if first < 0 {
		return upTo, nil
	}

	tail := cloud.Tail{Topic: c.topic.String(), From: samples.Firsts[first].At, Subscription: d.Subscription}
	err = s.cfg.readTail(tail, func(at edge.Position, entry []byte) bool {
		if at.Less(tail.From) || !upTo.Less(at) {
			return true
		}

		m, _ := parseCloudEntry(entry) // an invalid entry has no time
		continuesLedger := upTo != edge.Earliest && at.Ledger == upTo.Ledger && m.PublishTime <= samples.Published
		isShared := (continuesLedger && at.Less(samples.At)) || samples.Sample == sampleOf(at, entry) ||
			slices.Contains(samples.Firsts, sampleOf(at, entry))
		if isShared {
			upTo = at
		}

		return isShared
	})

	return upTo, err
}
