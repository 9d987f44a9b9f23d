package uplink

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"time"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/flow"
	"wayside/uplink/internal/remote"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// RetryDeadLetter resends a dead letter to its original target and, on success, removes it from the
// dead letter topic. After an error the dead letter is kept, and linkDown reports that retrying
// others would fail too.
//
// Each dead letter has its own producer name, derived from its position. Under a shared name the
// cloud would silently drop a lower index after a higher one. The name is stable, so a repeated
// retry is deduplicated.
func (u *Uplink) RetryDeadLetter(ctx context.Context, topicName, id string) (target string, linkDown bool, err error) {
	err = u.runExclusive(ctx, func(ctx context.Context) error {
		return u.deadLetters.Retry(ctx, topicName, id, func(e *dlq.Entry) (err error) {
			target = e.Info["target"]
			if e.FromDownlink() {
				return u.downlinkConfig.Republish(ctx, e, u.downlinks.rules())
			}
			linkDown, err = u.resend(ctx, e)
			return err
		})
	})
	return target, linkDown, err
}

// DropDeadLetters permanently deletes up to [api.MaxDeadLetterPage] dead letters.
func (u *Uplink) DropDeadLetters(ctx context.Context, topicName string, ids []string) error {
	return u.runExclusive(ctx, func(ctx context.Context) error { return u.deadLetters.Drop(ctx, topicName, ids) })
}

// runExclusive runs an operator request on a goroutine that Close waits for. Requests run one at a
// time. The context of do is canceled when ctx ends or the uplink stops.
func (u *Uplink) runExclusive(ctx context.Context, do func(context.Context) error) error {
	select {
	case u.exclusive <- struct{}{}:
		defer func() { <-u.exclusive }()
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.run, cancel)()
	done := make(chan error, 1)
	u.mu.Lock()
	ended := u.ended || u.stopping()
	if !ended {
		u.wg.Go(func() { done <- do(ctx) })
	}
	u.mu.Unlock()
	if ended {
		return api.RequestErrorf("the uplink is stopping")
	}
	return <-done
}

// resend sends a message to the cloud and waits for its receipt.
func (u *Uplink) resend(ctx context.Context, e *dlq.Entry) (linkDown bool, err error) {
	route := e.Info["route"]
	if since := u.pausedSince(route); since != nil {
		return false, api.RequestErrorf("the uplink or its route %s is paused; run wayside uplink resume", route)
	}
	if _, err := edge.ParseTopicName(e.Info["target"]); err != nil {
		return false, api.RequestErrorf("invalid target topic: %v", err)
	}
	m, encoding, err := u.outgoingDeadLetter(ctx, e)
	if err != nil {
		return false, err
	}
	if r := u.routes.Load().Lookup(route); r != nil && encoding.Compression == "" {
		encoding.Compression = remote.Codec(r.Compression)
	}
	return u.sendOne(ctx, e.Info["target"], e.RetryProducerName(u.opts.EdgeID), encoding, m, 1)
}

// sendOne sends m with a temporary producer and waits for the receipt. It fails if the topic has
// more than maxPartitions partitions. linkDown reports that the failure is not specific to m.
func (u *Uplink) sendOne(ctx context.Context, topicName, producer string, encoding remote.Encoding, m *remote.Message,
	maxPartitions int) (linkDown bool, err error) {
	size := m.PayloadSize() + messageOverhead
	for key, value := range m.Properties {
		size += len(key) + len(value)
	}
	if delay := reserveRate(u.limiter, size, time.Now()); delay > 0 && !sleep(ctx, delay) {
		return true, api.RequestErrorf("timed out waiting for the rate limit")
	}
	events := make(chan remote.Result, 8)
	post := func(result remote.Result) {
		select {
		case events <- result:
		default: // only the first result is used
		}
	}
	began := time.Now()
	opts := remote.ProducerOptions{Topic: topicName, Name: producer, BatchSize: 1, MaxPending: 1, Encoding: encoding, Schema: m.Schema}
	pr, err := u.pool.OpenProducer(u.run, opts, post)
	if err != nil {
		return u.describeSendFailure(err, began)
	}
	defer pr.Close()
	u.pool.Breaker.OnConnected()
	if n := pr.Partitions(); n > maxPartitions {
		return false, api.RequestErrorf("the cloud topic has %d partitions", n)
	}
	pr.Send(ctx, uint64(m.SequenceID), size, 1, m)
	if m.DeliverAt.IsZero() { // otherwise it is not batched
		pr.Flush()
	}
	return u.awaitReceipt(ctx, began, size, events)
}

// awaitReceipt waits for the result of a send. A duplicate receipt counts as success, because an
// earlier attempt stored the message.
func (u *Uplink) awaitReceipt(ctx context.Context, began time.Time, size int, events <-chan remote.Result) (linkDown bool, err error) {
	w := flow.Watchdog{Timeout: u.opts.ReceiptTimeout, Since: time.Now()}
	reason := "timed out waiting for a receipt from the cloud"
	select {
	case res := <-events:
		refusal, refused := errors.AsType[*remote.SendError](res.Err)
		switch {
		case refused:
			return false, api.RequestErrorf("the cloud refused it with %v: %s", refusal.Code, refusal.Message)
		case !res.Disconnected && res.Err == nil:
			return false, nil
		case !res.Disconnected:
			return u.describeSendFailure(res.Err, began)
		}
		reason = "the connection to the cloud was closed"
	case <-time.After(time.Until(w.Deadline(u.window.TransferTime(size)))):
	case <-ctx.Done():
	}
	return true, api.RequestErrorf("%s; the message is kept, and a retry is safe if the cloud has deduplication enabled", reason)
}

// describeSendFailure converts err to a request error, and reports whether it affects the whole
// link.
func (u *Uplink) describeSendFailure(err error, began time.Time) (linkDown bool, refusal error) {
	reason, denied := u.pool.Describe(err, began)
	return denied || remote.Classify(err) == remote.ClassUnreachable, api.RequestErrorf("%s", reason)
}

// outgoingDeadLetter rebuilds the original outgoing message of a dead letter and returns its
// encoding.
func (u *Uplink) outgoingDeadLetter(ctx context.Context, e *dlq.Entry) (out *remote.Message, encoding remote.Encoding, err error) {
	index, err := strconv.ParseInt(e.Info["index"], 10, 64)
	if err != nil || index < 0 {
		return nil, encoding, api.RequestErrorf("invalid index %q", e.Info["index"])
	}
	m := message{payload: e.Payload, null: e.Meta.GetNullValue(), format: storedFormat(&e.Meta)}
	codec, size := e.Meta.GetCompression(), e.Meta.GetUncompressedSize()
	switch {
	case codec != 0 && int64(size) > int64(u.opts.MaxUncompressedSize):
		return nil, encoding, api.RequestErrorf("its uncompressed size of %d bytes exceeds a quarter of limits.memory; raise that setting", size)
	case m.encrypted():
		encoding = remote.EncryptedEncoding(m.format)
	case codec != 0:
		it, err := u.unpacker.Iterate(&wire.Message{Payload: e.Payload, Compression: codec, UncompressedSize: size}, u.opts.MaxUncompressedSize)
		if err != nil {
			return nil, encoding, api.RequestErrorf("it cannot be decoded: %v", err)
		}
		m.payload, encoding.Compression = it.Payload, remote.CodecZstd
	}
	if e.Info["schema"] == "" {
		if err := u.applyRouteSchema(e, &m); err != nil {
			return nil, encoding, err
		}
	}
	out = &remote.Message{
		Key: e.Meta.GetPartitionKey(), OrderingKey: string(e.Meta.OrderingKey), ReplicationClusters: e.Meta.ReplicateTo,
		Properties: e.Properties(false), SequenceID: index, DeliverAt: remote.Unbatched(), Schema: m.schema,
	}
	out.SetPayload(m.payload, m.null, m.passthroughFormat())
	if at := e.Meta.GetEventTime(); at > 0 {
		out.EventTime = time.UnixMilli(clampTime(int64(at)))
	}
	if version := e.Info["schema"]; version != "" {
		source, err := edge.ParseTopicName(e.Info["topic"])
		if err != nil {
			return nil, encoding, api.RequestErrorf("invalid source topic: %v", err)
		}
		raw, _ := hex.DecodeString(version) // loadSchema rejects an invalid version by its length
		cached, err := u.loadSchema(ctx, source, raw)
		if err != nil {
			return nil, encoding, api.RequestErrorf("failed to load the message's schema: %v", err)
		}
		out.Schema = cached.object
	}
	// A batch of one keeps the schema version, unless the message is marked as having lost it.
	keepsVersion := out.Schema != nil && !strings.Contains(out.Properties[alteredProperty], AlteredSchemaVersion.String())
	if keepsVersion || e.Meta.NumMessagesInBatch != nil {
		out.DeliverAt = time.Time{}
	}
	largeZstd := codec == pulsarpb.CompressionType_ZSTD && size > precompressAbove
	if largeZstd && !m.encrypted() && !out.DeliverAt.IsZero() {
		m.payload, m.precompressed, encoding.Precompressed = e.Payload, true, true
		out.SetPayload(m.payload, m.null, m.passthroughFormat())
	}
	if text := e.Info["deliver"]; text != "" {
		at, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return nil, encoding, api.RequestErrorf("invalid delivery time %q", text)
		}
		out.DeliverAt = time.UnixMilli(clampTime(at))
	}
	return out, encoding, nil
}
