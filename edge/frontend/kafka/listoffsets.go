package kafka

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/frontend/kafka/internal/record"
	"wayside/edge/topic"
)

// The timestamps with which ListOffsets asks for an end of a partition.
const (
	latestTimestamp   = -1
	earliestTimestamp = -2
)

// listOffsets handles ListOffsets, versions 0 to 6. It returns the earliest offset of a partition,
// the latest, or the first whose timestamp is at or after a given one. As for Fetch, both isolation
// levels stop at an open Pulsar transaction.
//
// The search finds entries by their publish time. That is exact for Kafka producers. For a Pulsar
// producer that sets event times, the result can have an earlier timestamp than was asked for.
func (f *fetcher) listOffsets(ctx context.Context, c *client, req *kmsg.ListOffsetsRequest) kmsg.Response {
	resp := kmsg.NewPtrListOffsetsResponse()
	for _, t := range req.Topics {
		partitions := make([]kmsg.ListOffsetsResponseTopicPartition, len(t.Partitions))
		for i, p := range t.Partitions {
			partitions[i] = f.listOffset(ctx, c, partitionID{t.Topic, p.Partition}, p.Timestamp)
			partitions[i].OldStyleOffsets = []int64{partitions[i].Offset} // version 0
		}

		resp.Topics = append(resp.Topics, kmsg.ListOffsetsResponseTopic{Topic: t.Topic, Partitions: partitions})
	}

	return resp
}

func (f *fetcher) listOffset(
	ctx context.Context, c *client, id partitionID, timestamp int64,
) kmsg.ListOffsetsResponseTopicPartition {
	resp := kmsg.ListOffsetsResponseTopicPartition{Partition: id.partition, Offset: -1, Timestamp: -1, LeaderEpoch: -1}
	if timestamp < earliestTimestamp { // such values belong to later versions
		resp.ErrorCode = errUnsupportedVersion
		return resp
	}

	t, code := c.watch(ctx, id, nil) // the watch keeps the topic loaded
	if t == nil {
		resp.ErrorCode = code
		return resp
	}

	defer t.Index().Unwatch(nil)

	bounds, err := t.Index().Bounds(ctx)
	switch {
	case err != nil:
	case timestamp == earliestTimestamp:
		resp.Offset = int64(bounds.First)
	case timestamp == latestTimestamp:
		resp.Offset = int64(bounds.Readable)
	default:
		resp.Offset, resp.Timestamp, err = f.findTimestamp(ctx, t, timestamp, bounds.Readable)
	}

	if errors.Is(err, edge.ErrMessageNotFound) { // trimmed during the search
		resp.ErrorCode = errNotLeaderOrFollower // the client retries
	} else if err != nil {
		resp.ErrorCode = c.readFailed(id.topic, err)
	}

	return resp
}

// findTimestamp returns the offset and the timestamp of the first record below offset end that is
// not older than target, or -1 for both.
func (f *fetcher) findTimestamp(
	ctx context.Context, t *topic.Topic, target int64, end uint64,
) (offset, timestamp int64, err error) {
	offset = -1
	timestamp = -1
	p, err := t.FindByTime(target)
	if err != nil {
		return offset, timestamp, err
	}

	from, err := t.Index().After(ctx, p.Before())
	if err != nil || from >= end {
		return offset, timestamp, err
	}

	if err := f.overdraft.BeginScratch(ctx); err != nil {
		return offset, timestamp, err
	}

	defer f.overdraft.End()

	err = t.Index().Read(ctx, from, end, func(e *edge.Entry) bool {
		_, scratch := record.Sizes(e, f.maxUncompressed)
		defer f.reserve(scratch).Release()

		offset, timestamp = record.FindTimestamp(e, &f.batches, f.maxUncompressed, target)

		return false
	})

	return offset, timestamp, err
}
