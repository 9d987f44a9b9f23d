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
	by          identity
	client      *client
	p           pulsar.Producer
	producerIDs []uint64 // one per partition
	highest     int64    // highest sequence ID that the cloud had for the name, or noSequence
	post        func(event)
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

	crypto  passthroughCrypto // used only for encrypted and precompressed messages
	bloated bool              // it has sent a message larger than largeBatchBuffer in a batch
}

// never is a delay that the client accepts and that does not come.
const never = 1000 * time.Hour

// noLimit is a batch size in bytes that no batch reaches: bounds are ours.
const noLimit = 1 << 30

// openSession creates a producer. It waits for the cloud.
func openSession(run context.Context, l *link, by identity, how producerConfig, pending int, post func(event)) (*session, error) {
	leave, err := l.packer.place(run, how.compression)
	if err != nil {
		return nil, err
	}
	defer leave()
	c, err := l.acquire()
	if err != nil {
		return nil, err
	}
	s := &session{by: by, client: c, post: post, opened: time.Now(), closed: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.alive, s.end = context.WithCancel(run)
	var encryption *pulsar.ProducerEncryptionInfo
	if how.encryption != "" || how.precompressed {
		encryption = &pulsar.ProducerEncryptionInfo{MessageCrypto: &s.crypto}
	}
	s.hand(seatCost)
	s.p, err = l.packer.create(c, pulsar.ProducerOptions{
		Topic:                           by.target,
		Name:                            by.producer,
		SendTimeout:                     -1, // the watchdog's business
		MaxPendingMessages:              pending,
		CompressionType:                 compressionOf(how.compression),
		Schema:                          how.schema,
		Encryption:                      encryption,
		BatchingMaxMessages:             uint(by.count),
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
	s.highest = noSequence
	for _, p := range partitionProducers(s.p) {
		if id := private[uint64](p, "producerID"); id != nil {
			s.producerIDs = append(s.producerIDs, *id)
		}
		if next := private[*uint64](p, "sequenceIDGenerator"); next != nil && *next != nil {
			s.highest = max(int64(**next)-1, noSequence)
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

func compressionOf(how Compression) pulsar.CompressionType {
	switch how {
	case CompressionLZ4:
		return pulsar.LZ4
	case CompressionZstd:
		return pulsar.ZSTD
	case compressionZlib:
		return pulsar.ZLib
	case compressionSnappy:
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
	s.post(event{session: s, what: sessionLost})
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
func (s *session) close(wg *group) *leaving {
	s.cancel()
	s.end()
	s.client.refusals.remove(s)
	lost := s.lost.Load()
	wg.Go(func() {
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
