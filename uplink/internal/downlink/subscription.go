package downlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/uplink/internal/remote"
	"wayside/uplink/internal/route"
	"wayside/wire/pulsarpb"
)

// subscription is a downlink's exclusive subscription to all partitions of a cloud topic. It lasts
// until its first failure and never reconnects. One goroutine per connection reads frames into the
// frames channel; everything else runs on the worker's goroutine.
type subscription struct {
	cfg        *Config
	brokers    *remote.BrokerSet
	partitions int         // 0 if the topic is not partitioned
	consumers  []*consumer // indexed by consumer ID
	frames     chan frame

	cancel  context.CancelFunc
	readers sync.WaitGroup
}

// consumer consumes one partition.
type consumer struct {
	conn    *remote.Conn
	id      uint64
	topic   edge.TopicName
	stream  string                    // see streamName
	permits int                       // granted and not yet used; a batch can make it negative
	acks    []*pulsarpb.MessageIdData // not yet sent
}

// frame is a command from the cloud, or the error that ended its connection.
type frame struct {
	cmd *pulsarpb.BaseCommand
	err error

	// The remaining fields are set for a MESSAGE. The receiver releases lease.
	consumer *consumer
	data     []byte // the entry; only its beginning if size exceeds MaxEntrySize
	size     int    // the bytes of the whole entry
	lease    memory.Lease
}

// subscribe opens the subscription of d, without permits. It blocks until the cloud has
// answered or the uplink stops. known is the number of partitions that the topic had before,
// or 0. Partitions added since are read from their beginning regardless of d.Start. If former is another
// subscription, the new one takes over its backlog.
func (cfg *Config) subscribe(d *route.DownlinkRule, known int, former string) (*subscription, error) {
	// Once it is open, the subscription outlives cfg.Context to send the last acknowledgements.
	ctx, cancel := context.WithCancel(context.Background())
	defer context.AfterFunc(cfg.Context, cancel)()
	brokers, err := cfg.Pool.OpenBrokerSet(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	s := &subscription{cfg: cfg, brokers: brokers, frames: make(chan frame), cancel: cancel}
	since := time.Now()
	if err := s.addConsumers(d, known, former); err != nil {
		brokers.FailOver(err, since)
		s.close()
		return nil, err
	}
	used := map[*remote.Conn]bool{}
	for _, c := range s.consumers {
		used[c.conn] = true
	}
	brokers.Retain(used)
	for conn := range used {
		s.readers.Go(func() { s.read(ctx, conn) })
	}
	return s, nil
}

func (s *subscription) addConsumers(d *route.DownlinkRule, known int, former string) (err error) {
	if _, i := d.Source.Partition(); i < 0 {
		if s.partitions, err = s.brokers.Partitions(d.Source.String()); err != nil {
			return err
		}
	}
	for i := range max(s.partitions, 1) {
		c := &consumer{id: uint64(i), topic: d.Source}
		if s.partitions > 0 {
			c.topic = d.Source.WithPartition(i)
		}
		c.stream = streamName(s.cfg.URL, c.topic.String(), d.Stream)
		if c.conn, err = s.brokers.Lookup(c.topic.String()); err != nil {
			return err
		}
		position := pulsarpb.CommandSubscribe_Latest
		if d.Start == route.StartEarliest || known > 0 && i >= known {
			position = pulsarpb.CommandSubscribe_Earliest
		}
		var mark *pulsarpb.MessageIdData
		if former != "" && former != d.Subscription {
			mark, err = c.backlogStart(former, position)
			if isRefusal(err) {
				s.cfg.Logger.Warn("the cloud refuses the former subscription of a downlink; the new one does not take over its messages",
					"from", c.topic.String(), "former", former, "err", err)
			} else if err != nil {
				return err
			}
		}
		if err := c.open(d.Subscription, position, mark); err != nil {
			return err
		}
		s.consumers = append(s.consumers, c)
	}
	return nil
}

// isRefusal reports whether the cloud denies a subscription, or another consumer has it.
func isRefusal(err error) bool {
	if !errors.As(err, new(*remote.BrokerError)) {
		return false
	}
	name, _ := remote.ParseServerError(err.Error())
	return name == "ConsumerBusy" || remote.ClassifyServerError(name) == remote.ClassRefused
}

// open subscribes. If mark is not nil, the subscription continues after it instead of at position.
func (c *consumer) open(name string, position pulsarpb.CommandSubscribe_InitialPosition, mark *pulsarpb.MessageIdData) error {
	if mark != nil {
		position = pulsarpb.CommandSubscribe_Earliest
	}
	_, err := c.conn.Request(&pulsarpb.CommandSubscribe{
		Topic: proto.String(c.topic.String()), Subscription: &name, SubType: pulsarpb.CommandSubscribe_Exclusive.Enum(),
		ConsumerId: &c.id, RequestId: c.conn.RequestID(), ConsumerName: proto.String("wayside"), InitialPosition: &position,
	}, pulsarpb.BaseCommand_SUCCESS)
	if err == nil && mark != nil {
		var reply *pulsarpb.BaseCommand
		reply, err = c.conn.Request(&pulsarpb.CommandAck{
			ConsumerId: &c.id, RequestId: c.conn.RequestID(), AckType: pulsarpb.CommandAck_Cumulative.Enum(),
			MessageId: []*pulsarpb.MessageIdData{{LedgerId: mark.LedgerId, EntryId: mark.EntryId}},
		}, pulsarpb.BaseCommand_ACK_RESPONSE)
		if r := reply.GetAckResponse(); r != nil && r.Error != nil {
			return fmt.Errorf("move the subscription %s to the position of the former one: %.200s", name, r.GetMessage())
		}
	}
	return err
}

// backlogStart returns the mark-delete position of another subscription, or nil if that has no backlog. If
// the subscription does not exist, the cloud creates it at position.
func (c *consumer) backlogStart(name string, position pulsarpb.CommandSubscribe_InitialPosition) (*pulsarpb.MessageIdData, error) {
	if err := c.open(name, position, nil); err != nil {
		return nil, err
	}
	reply, err := c.conn.Request(&pulsarpb.CommandGetLastMessageId{ConsumerId: &c.id, RequestId: c.conn.RequestID()},
		pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID_RESPONSE)
	_, closeErr := c.conn.Request(&pulsarpb.CommandCloseConsumer{ConsumerId: &c.id, RequestId: c.conn.RequestID()}, pulsarpb.BaseCommand_SUCCESS)
	r := reply.GetGetLastMessageIdResponse()
	if mark := r.GetConsumerMarkDeletePosition(); closeErr == nil && remote.PositionOf(mark).Less(remote.PositionOf(r.GetLastMessageId())) {
		return mark, nil
	}
	return nil, cmp.Or(closeErr, err)
}

// close closes the connections and waits for their readers.
func (s *subscription) close() {
	s.cancel()
	s.brokers.Close()
	s.readers.Wait()
}

// read forwards the frames of one connection until it fails or ctx is canceled.
func (s *subscription) read(ctx context.Context, conn *remote.Conn) {
	for {
		var f frame
		f.cmd, f.err = conn.Next()
		if f.err == nil && f.cmd.GetType() == pulsarpb.BaseCommand_MESSAGE {
			if id := f.cmd.GetMessage().GetConsumerId(); id < uint64(len(s.consumers)) && s.consumers[id].conn == conn {
				f.consumer, f.size = s.consumers[id], conn.Reader.Left()
				f.data, f.lease, f.err = s.cfg.Entries.Read(ctx, conn)
			} else {
				f.err = fmt.Errorf("received a message for unknown consumer %d", id)
			}
		}
		select {
		case s.frames <- f:
		case <-ctx.Done():
			f.lease.Release()
			return
		}
		if f.err != nil {
			return
		}
	}
}

// flow raises the consumer's permits to window once half of them are used.
func (c *consumer) flow(window int) error {
	if c.permits > window/2 {
		return nil
	}
	n := window - c.permits
	c.permits = window
	return fromCloud(c.conn.Send(&pulsarpb.CommandFlow{ConsumerId: &c.id, MessagePermits: proto.Uint32(uint32(n))}))
}

// flushAcks sends the queued acknowledgements. It does not wait for the cloud: if they are
// lost, the entries are redelivered and recognized as duplicates.
func (c *consumer) flushAcks() error {
	if len(c.acks) == 0 {
		return nil
	}
	ack := &pulsarpb.CommandAck{ConsumerId: &c.id, AckType: pulsarpb.CommandAck_Individual.Enum(), MessageId: c.acks}
	c.acks = nil
	return fromCloud(c.conn.Send(ack))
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
