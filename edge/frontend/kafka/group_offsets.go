package kafka

// OffsetCommit 0-8 and OffsetFetch 0-7. A group's offset on a partition is
// the topic.Bookmark of the durable subscription "kafka.<group>", which the first commit creates.
// A commit is answered after the sync, and an unchanged one writes nothing.
//
// Deviations: the subscription keeps the group's unread messages, and whoever moves or deletes it
// changes the offset. Leader epochs, the timestamp of version 1 and the retention time of versions 2-4
// are ignored.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/catalog"
	"wayside/edge/memory"
	"wayside/edge/topic"
)

const (
	// maxOffsetMetadata is the default of Kafka's offset.metadata.max.bytes.
	maxOffsetMetadata = 4096
	// noOffset is the offset of a partition on which a group has committed nothing.
	noOffset = -1
)

// offsetCommit handles OffsetCommit. The partitions share one sync, except on their first commit.
func (co *coordinator) offsetCommit(ctx context.Context, c *client, req *kmsg.OffsetCommitRequest) kmsg.Response {
	resp := kmsg.NewPtrOffsetCommitResponse()
	var permitted []edge.TopicName
	for _, t := range req.Topics {
		name, err := co.srv.parseTopic(t.Topic)
		if err == nil && co.srv.authorizeTopics(c.role, req.Group, name) == nil {
			permitted = append(permitted, name)
		}

		partitions := make([]kmsg.OffsetCommitResponseTopicPartition, len(t.Partitions))
		for i, p := range t.Partitions {
			partitions[i].Partition = p.Partition
		}

		resp.Topics = append(resp.Topics, kmsg.OffsetCommitResponseTopic{Topic: t.Topic, Partitions: partitions})
	}

	var waits []func()
	err := co.useGroup(ctx, req.Group, req.Generation < 0, func(g *consumerGroup) error {
		// The lock keeps a commit of this generation from overtaking one of the next.
		g.storeMu.Lock()
		defer g.storeMu.Unlock()

		if err := co.checkCommit(c, g, req.MemberID, req.Generation, permitted); err != nil {
			return err
		}

		for i, t := range req.Topics {
			for j := range t.Partitions {
				synced, code := co.commit(ctx, c, g, t.Topic, &t.Partitions[j])
				result := &resp.Topics[i].Partitions[j]
				result.ErrorCode = code
				if code == errNone {
					waits = append(waits, func() {
						result.ErrorCode = c.offsetCode("commit offset", t.Topic, synced(ctx))
					})
				}
			}
		}

		return nil
	})

	for _, wait := range waits {
		wait()
	}

	if code := c.groupCode("commit offset", req.Group, err); code != errNone {
		for _, t := range resp.Topics {
			for i := range t.Partitions {
				t.Partitions[i].ErrorCode = code
			}
		}
	}

	return resp
}

// commit queues the write of one offset, for which synced waits. g.storeMu is held.
func (co *coordinator) commit(ctx context.Context, c *client, g *consumerGroup, kafkaTopic string,
	p *kmsg.OffsetCommitRequestTopicPartition,
) (synced func(context.Context) error, code errorCode) {
	name, code := c.resolve(kafkaTopic, p.Partition)
	if code != errNone {
		return nil, code
	}

	bookmark := topic.Bookmark{Index: p.Offset}
	if p.Metadata != nil {
		bookmark.Note = *p.Metadata
	}

	if len(bookmark.Note) > maxOffsetMetadata {
		c.refuse("commit offset", kafkaTopic, fmt.Errorf("%w: group %q: offset metadata has %d bytes, the limit is %d",
			edge.ErrLimit, g.name, len(bookmark.Note), maxOffsetMetadata))
		return nil, errOffsetMetadataTooLarge
	}

	err := co.srv.authorizeTopics(c.role, g.name, name)
	if _, known := g.offsets[name]; err == nil && !known {
		var room memory.Charge
		room, err = co.reserve(g, c.holder.Owner(), offsetBytes)
		defer room.Release()
	}

	if err == nil {
		err = co.withSubscriptions(ctx, name, func(subs *topic.SubscriptionSet) (err error) {
			synced, err = subs.SetBookmark(ctx, g.subscription(), bookmark)
			return err
		})
	}

	if err == nil {
		co.update(g, func(now time.Time) {
			if g.offsets[name] == nil {
				g.offsets[name] = &groupOffset{}
			}

			g.offsets[name].offset = p.Offset
			g.offsets[name].idleSince = now
			g.idleSince = now
		})
	}

	return synced, c.offsetCode("commit offset", kafkaTopic, err)
}

// offsetCode records a refusal, and returns the code for an error that concerns one offset. In these
// requests, clients retry only after the coordinator's codes.
func (c *client) offsetCode(operation, topic string, err error) errorCode {
	if err == nil {
		return errNone
	}

	switch code := c.refuse(operation, topic, err); {
	case errors.Is(err, edge.ErrSubscriptionNotFound), errors.Is(err, edge.ErrConsumerBusy):
		return errPolicyViolation
	case code == errKafkaStorageError, code == errNotLeaderOrFollower:
		return errCoordinatorNotAvailable
	default:
		return code
	}
}

// offsetFetch handles OffsetFetch. From version 2, a null list of topics asks for all offsets.
func (co *coordinator) offsetFetch(
	ctx context.Context, c *client, req *kmsg.OffsetFetchRequest,
) (kmsg.Response, memory.Lease) {
	wanted := req.Topics
	err := co.useGroup(ctx, req.Group, false, func(g *consumerGroup) error {
		if wanted != nil {
			return nil // each topic is authorized below
		}

		v, err := co.viewOf(c, g)
		for _, name := range v.topics {
			topic, partition := co.srv.kafkaName(name)
			wanted = append(wanted, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: []int32{partition}})
		}

		return err
	})
	if errors.Is(err, errNoSuchGroup) {
		err = nil // an administrator may have created its subscription a moment ago
	}

	resp := kmsg.NewPtrOffsetFetchResponse()
	resp.ErrorCode = c.groupCode("fetch offset", req.Group, err)

	// A repeated partition is answered once, or its metadata would multiply the request's size.
	seen := map[partitionID]bool{}
	size := 0
	groupCode := resp.ErrorCode
	for _, t := range wanted {
		for _, partition := range t.Partitions {
			if seen[partitionID{t.Topic, partition}] {
				continue
			}

			seen[partitionID{t.Topic, partition}] = true
			bookmark := topic.Bookmark{Index: noOffset}
			code := groupCode
			if code == errNone {
				bookmark, code = co.committed(ctx, c, req.Group, t.Topic, partition)
			}

			if code == errCoordinatorNotAvailable {
				resp.ErrorCode = code // clients expect it here from version 2
			}

			if req.Topics == nil && code == errNone && bookmark.Index == noOffset {
				continue // deleted since it was indexed
			}

			if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != t.Topic {
				resp.Topics = append(resp.Topics, kmsg.OffsetFetchResponseTopic{Topic: t.Topic})
				size += len(t.Topic)
			}

			last := &resp.Topics[len(resp.Topics)-1]
			last.Partitions = append(last.Partitions, kmsg.OffsetFetchResponseTopicPartition{
				Partition:   partition,
				Offset:      bookmark.Index,
				LeaderEpoch: -1,
				Metadata:    &bookmark.Note,
				ErrorCode:   code,
			})
			size += offsetBytes + len(bookmark.Note)
		}
	}

	lease, err := c.leaseResponse(ctx, size)
	if err != nil {
		resp.Topics = nil
		resp.ErrorCode = errCoordinatorNotAvailable
	}

	return resp, lease
}

// committed reads a group's offset from its subscription. As in Kafka, an unknown partition has no
// offset and is not an error.
func (co *coordinator) committed(ctx context.Context, c *client, groupName, kafkaTopic string, partition int32,
) (bookmark topic.Bookmark, code errorCode) {
	subscription := subscriptionOf(groupName)
	name, err := c.findPartition(kafkaTopic, partition, catalog.Consume)
	if err == nil {
		err = co.srv.broker.Authorizer().AllowConsume(c.role, name, subscription)
	}

	if err == nil {
		err = co.withSubscriptions(ctx, name, func(subs *topic.SubscriptionSet) (err error) {
			bookmark, err = subs.Bookmark(ctx, subscription)
			return err
		})
	}

	switch {
	case err == nil:
		return bookmark, errNone
	case isGone(err), errors.Is(err, edge.ErrInvalidTopicName):
		err = nil
	}

	return topic.Bookmark{Index: noOffset}, c.offsetCode("fetch offset", kafkaTopic, err)
}
