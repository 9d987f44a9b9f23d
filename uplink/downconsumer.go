package uplink

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// cloudSubscription is a downlink's exclusive subscription to all partitions of a cloud
// topic. It lasts until its first failure and never reconnects. One goroutine per connection
// reads frames into the frames channel; everything else runs on the puller's goroutine.
type cloudSubscription struct {
	cfg        *pullerConfig
	pool       *brokerPool
	partitions int              // 0 if the topic is not partitioned
	consumers  []*cloudConsumer // indexed by consumer ID
	frames     chan cloudFrame

	cancel  context.CancelFunc
	readers sync.WaitGroup
}

// cloudConsumer consumes one partition.
type cloudConsumer struct {
	conn    *brokerConn
	id      uint64
	topic   edge.TopicName
	stream  string                    // see lineOf
	permits int                       // granted and not yet used; a batch can make it negative
	acks    []*pulsarpb.MessageIdData // not yet sent
}

// cloudFrame is a command from the cloud, or the error that ended its connection.
type cloudFrame struct {
	cmd *pulsarpb.BaseCommand
	err error

	// The remaining fields are set for a MESSAGE. The receiver releases grant.
	consumer *cloudConsumer
	data     []byte // the entry; only its beginning if size exceeds maxEntrySize
	size     int    // of the whole entry, in bytes
	grant    memory.Lease
}

// subscribe opens the subscription of d, without permits. It blocks until the cloud has
// answered or the uplink stops. known is the number of partitions that the topic had before,
// or 0. Partitions added since are read from their beginning regardless of d.Start.
func (cfg *pullerConfig) subscribe(d *downlink, known int) (*cloudSubscription, error) {
	// Once it is open, the subscription outlives cfg.Context to send the last acknowledgements.
	ctx, cancel := context.WithCancel(context.Background())
	defer context.AfterFunc(cfg.Context, cancel)()
	pool, err := cfg.Pool.openPool(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	s := &cloudSubscription{cfg: cfg, pool: pool, frames: make(chan cloudFrame), cancel: cancel}
	since := time.Now()
	if err := s.addConsumers(d, known); err != nil {
		pool.failOver(err, since)
		s.close()
		return nil, err
	}
	used := map[*brokerConn]bool{}
	for _, c := range s.consumers {
		used[c.conn] = true
	}
	pool.retain(used)
	for conn := range used {
		s.readers.Go(func() { s.read(ctx, conn) })
	}
	return s, nil
}

func (s *cloudSubscription) addConsumers(d *downlink, known int) (err error) {
	if _, i := d.from.Partition(); i < 0 {
		if s.partitions, err = s.pool.partitions(d.from.String()); err != nil {
			return err
		}
	}
	for i := range max(s.partitions, 1) {
		c := &cloudConsumer{id: uint64(i), topic: d.from}
		if s.partitions > 0 {
			c.topic = d.from.WithPartition(i)
		}
		c.stream = lineOf(s.cfg.URL, c.topic.String(), d.Subscription)
		if c.conn, err = s.pool.lookup(c.topic.String()); err != nil {
			return err
		}
		position := pulsarpb.CommandSubscribe_Latest
		if d.Start == StartEarliest || known > 0 && i >= known {
			position = pulsarpb.CommandSubscribe_Earliest
		}
		_, err = c.conn.request(&pulsarpb.CommandSubscribe{
			Topic: proto.String(c.topic.String()), Subscription: &d.Subscription, SubType: pulsarpb.CommandSubscribe_Exclusive.Enum(),
			ConsumerId: &c.id, RequestId: c.conn.requestID(), ConsumerName: proto.String("wayside"), InitialPosition: &position,
		}, pulsarpb.BaseCommand_SUCCESS)
		if err != nil {
			return err
		}
		s.consumers = append(s.consumers, c)
	}
	return nil
}

// close closes the connections and waits for their readers.
func (s *cloudSubscription) close() {
	s.cancel()
	s.pool.close()
	s.readers.Wait()
}

// read forwards the frames of one connection until it fails or ctx is canceled.
func (s *cloudSubscription) read(ctx context.Context, conn *brokerConn) {
	for {
		var f cloudFrame
		if f.cmd, f.err = conn.next(); f.err == nil && f.cmd.GetType() == pulsarpb.BaseCommand_MESSAGE {
			if id := f.cmd.GetMessage().GetConsumerId(); id < uint64(len(s.consumers)) && s.consumers[id].conn == conn {
				f.consumer, f.size = s.consumers[id], conn.reader.Left()
				f.data, f.grant, f.err = s.cfg.Entries.read(ctx, conn)
			} else {
				f.err = fmt.Errorf("received a message for unknown consumer %d", id)
			}
		}
		select {
		case s.frames <- f:
		case <-ctx.Done():
			f.grant.Release()
			return
		}
		if f.err != nil {
			return
		}
	}
}

// flow raises the consumer's permits to window once half of them are used.
func (c *cloudConsumer) flow(window int) error {
	if c.permits > window/2 {
		return nil
	}
	n := window - c.permits
	c.permits = window
	return fromCloud(c.conn.send(&pulsarpb.CommandFlow{ConsumerId: &c.id, MessagePermits: proto.Uint32(uint32(n))}))
}

// flushAcks sends the queued acknowledgements. It does not wait for the cloud: if they are
// lost, the entries are redelivered and recognized as duplicates.
func (c *cloudConsumer) flushAcks() error {
	if len(c.acks) == 0 {
		return nil
	}
	ack := &pulsarpb.CommandAck{ConsumerId: &c.id, AckType: pulsarpb.CommandAck_Individual.Enum(), MessageId: c.acks}
	c.acks = nil
	return fromCloud(c.conn.send(ack))
}

// cloudError marks a failure of the cloud or the link, as opposed to a local one.
type cloudError struct{ error }

func (e cloudError) Unwrap() error { return e.error }

// fromCloud wraps a non-nil error in a cloudError.
func fromCloud(err error) error {
	if err == nil {
		return nil
	}
	return cloudError{err}
}

func isFromCloud(err error) bool { return errors.As(err, new(cloudError)) }
