package uplink

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"
)

// session is one producer of the official client, from its creation to its first
// failure. The client may not reconnect by itself: when its connection ends, so does
// the session. Then everything unanswered has ended so, and a producer that resends
// behind our back, up to 1,700 times a second when the cloud refuses, cannot be.
type session struct {
	client      *client
	p           pulsar.Producer
	producerIDs []uint64 // one per partition
	highest     int64    // highest sequence ID that the cloud had for the name, or -1
	post        func(sendResult)
	opened      time.Time
	bytes       atomic.Int64   // handed to the client and not called back
	owed        atomic.Int64   // what the meter expects of it yet, in bytes on the wire
	broken      atomic.Bool    // something has failed
	lost        atomic.Bool    // the connection has ended
	receipt     receipt        // of the connection's reader, which alone tells of successes
	flushes     sync.WaitGroup // in the client
	ctx         context.Context
	cancel      context.CancelFunc
	alive       context.Context // ends with the connection
	end         context.CancelFunc
	closed      chan struct{} // when Close has returned

	crypto passthroughCrypto // used only for encrypted and precompressed messages
}

// never is a delay that the client accepts and that does not come.
const never = 1000 * time.Hour

// noLimit is a batch size in bytes that no batch reaches: bounds are ours.
const noLimit = 1 << 30

// sessionOptions describe a producer. The official client fixes them when it creates one.
type sessionOptions struct {
	Topic, Name string
	BatchSize   int // messages at which the client closes a batch
	MaxPending  int // messages
	Encoding    encoding
	Schema      cloudSchema // to connect with, for a topic that requires one; usually nil
}

// sendResult is the outcome of a send, or the end of the producer's connection.
type sendResult struct {
	Producer *session
	// Disconnected is set if the connection has ended. The remaining fields are then zero.
	Disconnected bool
	Index        uint64   // of the message; for a receipt, the last one of its batch
	Before       []uint64 // for a receipt, the other indexes of the batch
	ID           cloudID  // for a receipt; {-1, -1} if the cloud dropped the send as a duplicate
	Err          error
}

// cloudID is the position of an entry in a cloud topic.
type cloudID struct{ Ledger, Entry int64 }

// openSession creates a producer. It blocks until the cloud answers. post receives the results
// on the goroutines of the client, and must not block.
func (l *link) openSession(run context.Context, opts sessionOptions, post func(sendResult)) (*session, error) {
	leave, err := l.packer.place(run, opts.Encoding.compression)
	if err != nil {
		return nil, err
	}
	defer leave()
	c, err := l.acquire()
	if err != nil {
		return nil, err
	}
	s := &session{client: c, post: post, opened: time.Now(), closed: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.alive, s.end = context.WithCancel(run)
	var encryption *pulsar.ProducerEncryptionInfo
	if opts.Encoding.encryption != "" || opts.Encoding.precompressed {
		encryption = &pulsar.ProducerEncryptionInfo{MessageCrypto: &s.crypto}
	}
	s.hand(seatCost)
	s.p, err = l.packer.create(c, pulsar.ProducerOptions{
		Topic:                           opts.Topic,
		Name:                            opts.Name,
		SendTimeout:                     -1, // the watchdog's business
		MaxPendingMessages:              opts.MaxPending,
		CompressionType:                 compressionOf(opts.Encoding.compression),
		Schema:                          opts.Schema,
		Encryption:                      encryption,
		BatchingMaxMessages:             uint(opts.BatchSize),
		BatchingMaxSize:                 noLimit,
		BatchingMaxPublishDelay:         never,
		PartitionsAutoDiscoveryInterval: never,
		BackOffPolicyFunc:               s.reconnecting,
	})
	if err != nil {
		s.cancel()
		s.end()
		s.settle(seatCost)
		c.release()
		return nil, err
	}
	s.settle(seatCost - frameCost) // the rest is for its end
	s.inspect()
	c.refusals.add(s)
	return s, nil
}

// inspect reads two facts that the client has but does not export: the producer's ID, and the
// last_sequence_id of PRODUCER_SUCCESS (its LastSequenceID method ignores that field).
func (s *session) inspect() {
	s.highest = -1
	for _, p := range partitionProducers(s.p) {
		if id := private[uint64](p, "producerID"); id != nil {
			s.producerIDs = append(s.producerIDs, *id)
		}
		if next := private[*uint64](p, "sequenceIDGenerator"); next != nil && *next != nil {
			s.highest = max(int64(**next)-1, -1)
		}
	}
}

// hand has the meter expect bytes, settle tells it that they went, or never will.
func (s *session) hand(price int64) {
	s.owed.Add(price)
	s.client.link.meter.hand(price)
}

func (s *session) settle(price int64) {
	if s.owed.Add(-price) >= 0 { // else its end has settled all
		s.client.link.meter.settle(price)
	}
}

func compressionOf(how codec) pulsar.CompressionType {
	switch how {
	case codecLZ4:
		return pulsar.LZ4
	case codecZstd:
		return pulsar.ZSTD
	case codecZlib:
		return pulsar.ZLib
	case codecSnappy:
		return pulsar.SNAPPY
	}
	return pulsar.NoCompression
}

// reconnecting is called by the client at the beginning of each reconnect, before
// anything is sent again. It ends the session, and keeps the client waiting until
// Close has returned, after which the client gives up.
func (s *session) reconnecting() backoff.Policy {
	s.lost.Store(true)
	s.client.link.doubted.Store(true)
	s.end()
	s.post(sendResult{Producer: s, Disconnected: true})
	<-s.closed
	return &backoff.DefaultBackoff{}
}

// single marks a message that is not to join a batch although the producer makes
// them: the client lets messages with a delivery time go by themselves, and writes
// only a time above zero into the metadata.
func single() time.Time { return time.Unix(0, 0) }

// flush closes the open batch. The client waits for all receipts then; nobody here
// waits for the client.
func (s *session) flush() {
	s.flushes.Go(func() { _ = s.p.FlushWithCtx(s.ctx) }) // failures come with the messages
}

// leaving is what is left of a session that is being closed: the producer itself is large.
type leaving struct {
	client *client
	closed <-chan struct{}
}

// lastWords is how long a producer is left alone when its connection has ended. The client still reads
// receipts then that had come before, and one of a message that Close fails at that moment ends the
// whole program, or confirms another message (v0.19.0 to v0.21.0: ReceivedSendReceipt against
// failPendingMessages, over requests from a pool).
const lastWords = 250 * time.Millisecond

// close ends the producer in the background, since it may wait for a peer that is
// gone. Nothing may be sent or flushed any more. Where the connection has ended there is nobody to
// wait for, nil.
func (s *session) close() *leaving {
	s.cancel()
	s.end()
	s.client.refusals.remove(s)
	lost := s.lost.Load()
	s.client.link.wg.Go(func() {
		s.flushes.Wait()
		if lost {
			<-time.After(lastWords)
		}
		s.p.Close()
		s.client.link.meter.settle(s.owed.Swap(0))
		close(s.closed)
		s.client.lose(s.bytes.Load())
		s.client.release()
	})
	if lost {
		return nil
	}
	return &leaving{s.client, s.closed}
}

// awaitClose waits a while for a session's end, since the cloud allows a producer's
// name but once. One on a client that was given up is not waited for. nil is none.
func (s *leaving) awaitClose(most time.Duration) {
	if s == nil || s.client.isRetired() {
		return
	}
	t := time.NewTimer(most)
	defer t.Stop()
	select {
	case <-s.closed:
	case <-t.C:
	}
}

// isLost reports whether the producer's connection has ended.
func (s *session) isLost() bool { return s.lost.Load() }

// isDisconnected reports whether the connection has ended or was given up.
func (s *session) isDisconnected() bool { return s.lost.Load() || s.client.isRetired() }

// hasFailed reports whether a send has failed. Nothing more may be sent then.
func (s *session) hasFailed() bool { return s.broken.Load() }

// sendContext returns a context for sends that ends after timeout, or when the producer is closed.
func (s *session) sendContext(timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.ctx, timeout)
}

// connContext returns a context that ends with the producer or its connection.
func (s *session) connContext() context.Context { return s.alive }

// partitions returns the number of partitions that the producer writes to, at least 1.
func (s *session) partitions() int {
	if p, ok := s.p.(interface{ NumPartitions() uint32 }); ok {
		return int(p.NumPartitions())
	}
	return 1
}
