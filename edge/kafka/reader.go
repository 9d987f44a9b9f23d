package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/clients"
	"wayside/edge/memory"
)

// Limits on requests. A size is that of the frame, in bytes. Elements are the items of all arrays,
// such as topics and partitions, and tagged fields.
const (
	// smallRequest is the size, and smallElements the number of elements, that connectionBytes covers.
	smallRequest  = 4 << 10
	smallElements = 16
	// These apply to the requests that need no authentication. A large token needs a few KiB.
	maxHandshakeRequest  = 16 << 10
	maxHandshakeElements = 64
	// maxRequest applies to all requests but Produce, which may be larger by Options.MaxMessageSize.
	maxRequest  = 128 << 10
	maxElements = 4096
	// maxDiscarded is the largest Produce request that is read only to be refused. It is the default of
	// Kafka's socket.request.max.bytes.
	maxDiscarded = 100 << 20
	// maxProduceElements allows for 1,000 partitions of different topics.
	maxProduceElements = 2000
	// elementBytes is the memory of a decoded element and of its counterpart in the response.
	elementBytes = 256
)

// header is the fixed part of a request's header; see "Headers" in Kafka's protocol guide.
type header struct {
	size          int // of the rest of the frame
	key           kmsg.Key
	version       int16
	correlationID int32
}

// headerSize is the length of header's fields after the size, in bytes.
const headerSize = 8

// keyName returns the name of a request for a message. Unlike kmsg.Key.Name, it includes the number.
func keyName(key kmsg.Key) string { return fmt.Sprintf("%s (API key %d)", key.Name(), key) }

func protocolErrorf(format string, args ...any) error {
	return closeErrorf(clients.ReasonProtocol, format, args...)
}

// readRequest reads the next request. It blocks without a deadline until one begins.
func (c *conn) readRequest() (*exchange, error) {
	if c.login.expect == expectBareToken {
		return c.readBareToken()
	}
	h, err := c.readHeader()
	if err != nil {
		return nil, err
	}
	t, err := c.srv.requestType(h)
	if err != nil {
		return nil, err
	}
	if err := c.checkLogin(h.key); err != nil {
		return nil, err
	}
	maxSize, elements, advice := maxRequest, maxElements, "send less in one request"
	switch {
	case isHandshake(h.key):
		maxSize, elements = maxHandshakeRequest, maxHandshakeElements
	case t.pipelined:
		maxSize, elements, advice = maxRequest+c.srv.opts.MaxMessageSize, maxProduceElements, advice+" or raise limits.message_size"
	}
	if h.size > maxSize {
		err := closeErrorf(clients.ReasonLimit, "%s has %d bytes, but the limit is %d; %s", keyName(h.key), h.size, maxSize, advice)
		if h.key == kmsg.Produce && h.size <= maxDiscarded {
			return c.refuseOversized(h, err)
		}
		return nil, err
	}
	x := &exchange{header: h}
	complete := false
	defer func() {
		if !complete { // also after a panic
			x.release()
		}
	}()
	if err := c.readBody(x, t, elements); err != nil {
		return nil, err
	}
	complete = true
	return x, nil
}

// refuseOversized discards the rest of a Produce request that exceeds the size limit, and answers
// MESSAGE_TOO_LARGE. Without an answer, the client would resend the batch until its delivery timeout,
// and hold back all later ones. A request for several partitions gets no answer, because it may have
// no batch that is too large.
//
// The connection is closed with cause in either case. Otherwise the next batch in flight could be taken
// for an idempotent producer's first, and overtake the parts into which the client splits this one.
func (c *conn) refuseOversized(h header, cause error) (*exchange, error) {
	start := make([]byte, smallRequest)
	if c.fill(start) != nil {
		return nil, cause
	}
	topic, partition, ok := scanOnlyPartition(h.version, start)
	if !ok {
		return nil, cause
	}
	for rest := h.size - len(start); rest > 0; rest -= len(start) {
		if c.fill(start[:min(rest, len(start))]) != nil {
			return nil, cause
		}
	}
	answer := kmsg.NewProduceResponseTopicPartition()
	answer.Partition, answer.BaseOffset, answer.ErrorCode, answer.ErrorMessage = partition, -1, errMessageTooLarge, new(cause.Error())
	resp := kmsg.NewPtrProduceResponse()
	resp.Topics = []kmsg.ProduceResponseTopic{{Topic: topic, Partitions: []kmsg.ProduceResponseTopicPartition{answer}}}
	c.stopReading(cause)
	return &exchange{header: h, wait: func(context.Context) kmsg.Response { return resp }}, nil
}

func (c *conn) readHeader() (header, error) {
	b, err := c.in.Peek(4)
	if err != nil {
		return header{}, err
	}
	size := int32(binary.BigEndian.Uint32(b))
	switch {
	case b[0] == 0x16 && b[1] == 0x03: // a TLS handshake record; as a size, it exceeds every limit
		return header{}, protocolErrorf("received TLS instead of the Kafka protocol; use the port of listen.kafka_tls")
	case size < headerSize+2:
		return header{}, protocolErrorf("a frame of %d bytes is not a Kafka request; check the client's protocol and port", size)
	}
	if b, err = c.in.Peek(4 + headerSize); err != nil {
		return header{}, err
	}
	h := header{
		size:          int(size) - headerSize,
		key:           kmsg.Key(binary.BigEndian.Uint16(b[4:])),
		version:       int16(binary.BigEndian.Uint16(b[6:])),
		correlationID: int32(binary.BigEndian.Uint32(b[8:])),
	}
	_, err = c.in.Discard(len(b))
	return h, err
}

// readBody reads and decodes the rest of a frame, and sets x.run or x.wait. It takes memory before each
// allocation and leaves it in x, also after an error.
func (c *conn) readBody(x *exchange, t *requestType, maxElements int) (err error) {
	// A lease makes the client wait while memory is short. The handshake takes none, because a client
	// without credentials must not delay others.
	var frame []byte
	if t.pipelined || x.size > smallRequest && !isHandshake(x.key) {
		frame, x.lease, err = c.receive(x.size)
	} else {
		frame = make([]byte, x.size)
		err = c.fill(frame)
	}
	if err != nil {
		return err
	}
	if x.key == kmsg.ApiVersions && x.version > t.unadvertised {
		x.version, x.run, x.done = 0, c.unsupportedAPIVersions, make(chan struct{})
		return nil
	}

	req := t.newRequest()
	req.SetVersion(x.version)
	clientID, body, elements, ok := scan(req, frame)
	switch {
	case !ok:
		return protocolErrorf("%s version %d is malformed", keyName(x.key), x.version)
	case elements > maxElements:
		return closeErrorf(clients.ReasonLimit, "%s has %d topics, partitions and other elements, but the limit is %d; send less in one request",
			keyName(x.key), elements, maxElements)
	}
	if err := c.chargeRequest(x, elements, t.pipelined); err != nil {
		return err
	}
	if err := req.ReadFrom(body); err != nil {
		return protocolErrorf("%s version %d is malformed: %v", keyName(x.key), x.version, err)
	}
	c.identify(x.key, clientID)

	if t.pipelined {
		records := x.lease.Split(int64(x.size))
		x.wait = t.serve(c, c.handlerContext(), req, records).wait
		x.pipelinedBytes = x.lease.Bytes() + int64(elements)*explanationBytes
		c.pipelinedBytes.Add(x.pipelinedBytes)
	} else {
		x.run = func(ctx context.Context) reply { return t.serve(c, ctx, req, memory.Lease{}) }
		x.done = make(chan struct{})
	}
	return nil
}

// chargeRequest takes the memory for decoding a request. It does not wait for a pool, which could
// deadlock while x has a lease. An ordinary request gives up that lease for a charge: its handler may
// block for as long as the client asks, and producers must not wait for that.
func (c *conn) chargeRequest(x *exchange, elements int, pipelined bool) (err error) {
	n := int64(elements * elementBytes)
	if !pipelined && x.size > smallRequest {
		n += 2 * int64(x.size) // the frame, and the strings that are copied from it
	}
	switch {
	case isHandshake(x.key):
	case n > smallElements*elementBytes:
		if x.charge, err = c.srv.broker.Reserve(c.holder, n, "a Kafka request"); err != nil {
			return closeErrorf(clients.ReasonLimit, "%v", err)
		}
	case pipelined: // connectionBytes covers only one request
		x.lease.GrowTo(int64(x.size) + n + elementBytes)
	}
	if !pipelined {
		x.lease.Release()
		x.lease = memory.Lease{}
	}
	return nil
}

// fill reads len(buf) bytes of the current frame.
func (c *conn) fill(buf []byte) error {
	if len(buf) > c.in.Buffered() {
		c.startFrameTimeout(len(buf))
		defer c.setReadDeadline(time.Time{})
	}
	_, err := io.ReadFull(c.in, buf)
	return c.explainTimeout(err, len(buf))
}

// receive is like fill for a buffer of size bytes, which it leases from the publish memory.
func (c *conn) receive(size int) ([]byte, memory.Lease, error) {
	body := memory.Body{From: c.in, Size: size, Buffered: c.in.Buffered()}
	if size > body.Buffered {
		body.Pause = func(bool) { c.startFrameTimeout(size) } // a wait for memory does not count against the client
		c.startFrameTimeout(size)
		defer c.setReadDeadline(time.Time{})
	}
	frame, lease, err := c.receiving.Receive(c.requestCtx, &body)
	return frame, lease, c.explainTimeout(err, size)
}

// startFrameTimeout gives the client FrameTimeout, plus the time that size bytes take at memory.MinRate.
func (c *conn) startFrameTimeout(size int) {
	c.setReadDeadline(time.Now().Add(c.srv.opts.FrameTimeout + time.Duration(size)*time.Second/memory.MinRate))
}

func (c *conn) explainTimeout(err error, size int) error {
	if errors.Is(err, os.ErrDeadlineExceeded) && c.requestCtx.Err() == nil {
		return closeErrorf(clients.ReasonTimeout, "the client did not send a request's %d bytes in time; check its network", size)
	}
	return err
}
