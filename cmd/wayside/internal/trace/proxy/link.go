package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"wayside/edge/frontend/tap"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// lingerTimeout is how long the broker may take to close its side after the client has.
const lingerTimeout = time.Second

// link is a client's connection and its connection to a broker. Each frame is written with one
// call, so both directions may write to the client.
type link struct {
	proxy          *Proxy
	id             uint64
	client, broker net.Conn
}

// errFaultClose ends a link because of the action close.
var errFaultClose = errors.New("closed by a fault")

func (l *link) run(ctx context.Context) {
	p := l.proxy
	p.record(tap.Record{Kind: tap.KindOpen, Conn: l.id, Protocol: tap.Pulsar, Address: l.client.RemoteAddr().String()})
	defer p.record(tap.Record{Kind: tap.KindClose, Conn: l.id})
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer closeWith(ctx, l.client)()

	fromClient := wire.NewReader(l.client, maxFrame)
	first, err := l.read(fromClient, tap.KindClient)
	if err != nil {
		return
	}
	address, err := p.route(first)
	if err == nil {
		l.broker, err = p.dial(ctx, address)
	}
	if err != nil {
		l.refuse(first, err)
		return
	}
	defer closeWith(ctx, l.broker)()

	var answering sync.WaitGroup
	defer answering.Wait()
	answering.Go(func() {
		defer cancel()
		_ = l.pump(ctx, wire.NewReader(l.broker, maxFrame), tap.KindBroker) // the trace shows the end
	})
	if err = l.forward(ctx, first, tap.KindClient); err == nil {
		err = l.pump(ctx, fromClient, tap.KindClient)
	}
	// Closing a socket with unread data resets it, and the broker could lose the client's last frames.
	if half, ok := l.broker.(interface{ CloseWrite() error }); ok && errors.Is(err, io.EOF) && half.CloseWrite() == nil {
		sleep(ctx, lingerTimeout)
	}
	cancel()
}

// closeWith closes conn when ctx ends, or when the returned function is called.
func closeWith(ctx context.Context, conn net.Conn) func() {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	return func() {
		stop()
		conn.Close()
	}
}

// refuse answers the first frame of a client that cannot be connected to a broker.
func (l *link) refuse(first []byte, reason error) {
	p := l.proxy
	p.record(tap.Record{Kind: tap.KindClient, Conn: l.id, Summary: l.summarize(first)})
	_ = l.answer(refusal(&wire.Summary{}, pulsarpb.ServerError_ServiceNotReady, "trace proxy: "+reason.Error()), "") // it is closed next
	p.mu.Lock()
	defer p.mu.Unlock()
	p.opts.Warn(fmt.Errorf("c%d: %w", l.id, reason))
}

func (l *link) pump(ctx context.Context, r *wire.Reader, from tap.Kind) error {
	for {
		frame, err := l.read(r, from)
		if err == nil {
			err = l.forward(ctx, frame, from)
		}
		if err != nil {
			return err
		}
	}
}

// read returns the next frame. Its buffer grows only as data arrives.
func (l *link) read(r *wire.Reader, from tap.Kind) ([]byte, error) {
	h, err := r.Next()
	if _, wrong := errors.AsType[*wire.WrongProtocolError](err); wrong || errors.Is(err, wire.ErrMalformed) || errors.Is(err, wire.ErrTooLarge) {
		l.proxy.record(tap.Record{Kind: from, Conn: l.id, Summary: wire.SummarizeMalformed(0)})
	}
	frame := h.AppendTo(nil)
	for err == nil && r.Left() > 0 {
		n := min(r.Left(), 64<<10)
		frame = append(frame, make([]byte, n)...)
		err = r.ReadBody(frame[len(frame)-n:])
	}
	return frame, err
}

func (l *link) summarize(frame []byte) wire.Summary {
	f, _ := wire.SplitFrame(frame) // the reader has checked the sizes
	return wire.Summarize(f.CommandBytes, f.Entry, l.proxy.opts.Payload)
}

// forward records a frame as it was before any fault, and sends it on.
func (l *link) forward(ctx context.Context, frame []byte, from tap.Kind) error {
	s, to := l.summarize(frame), l.broker
	if from == tap.KindBroker {
		to = l.client
		if s.Command == "LOOKUP_RESPONSE" || s.Command == "CLOSE_PRODUCER" || s.Command == "CLOSE_CONSUMER" {
			frame = l.proxy.keepClient(frame)
			s = l.summarize(frame)
		}
	}
	fault := l.proxy.faultFor(&s)
	if fault.action == "error" && from == tap.KindBroker { // the broker's CLOSE_* commands are not requests
		fault = Fault{}
	}
	l.proxy.record(tap.Record{Kind: from, Conn: l.id, Summary: s, Fault: fault.text})
	switch fault.action {
	case "drop":
		return nil
	case "close":
		return errFaultClose
	case "error":
		return l.answer(refusal(&s, fault.code, "injected by wayside trace proxy"), fault.text)
	case "delay":
		sleep(ctx, fault.delay)
	case "twice":
		frame = bytes.Repeat(frame, 2)
	case "corrupt":
		frame[len(frame)-1] ^= 1
	}
	_, err := to.Write(frame)
	return err
}

// answer sends a frame, unless it is nil, to the client in the broker's place.
func (l *link) answer(frame []byte, fault string) error {
	if frame == nil {
		return nil
	}
	l.proxy.record(tap.Record{Kind: tap.KindBroker, Conn: l.id, Summary: l.summarize(frame), Fault: fault})
	_, err := l.client.Write(frame)
	return err
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
