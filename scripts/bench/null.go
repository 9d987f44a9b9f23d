package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
)

// The commands that a producer needs. In Pulsar's PulsarApi.proto, each number is both the
// BaseCommand.Type and the command's field number in BaseCommand.
const (
	cmdConnect            = 2
	cmdConnected          = 3
	cmdProducer           = 5
	cmdSend               = 6
	cmdSendReceipt        = 7
	cmdSuccess            = 13
	cmdCloseProducer      = 15
	cmdProducerSuccess    = 17
	cmdPing               = 18
	cmdPong               = 19
	cmdPartitions         = 21
	cmdPartitionsResponse = 22
	cmdLookup             = 23
	cmdLookupResponse     = 24
)

// maxFrame is the 5 MiB that CONNECTED announces, plus room for headers.
const maxFrame = 5<<20 + 10<<10

// A storeFunc stores entries in call order, and calls done when an entry is stored.
type storeFunc func(entry []byte, done func())

// serveNull runs a minimal Pulsar broker that sends a receipt once store has stored an entry. With
// a nil store it replies immediately, which shows the highest rate that the client and the machine
// allow.
func serveNull(address string, store storeFunc) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}

	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}

		go func() {
			defer c.Close()

			s := newNullSession(c, "pulsar://"+address, store)
			_ = s.run() // fails when the client disconnects
		}()
	}
}

type nullSession struct {
	r     *bufio.Reader
	url   string
	store storeFunc
	frame []byte
	entry uint64

	mu      sync.Mutex // guards w, which the store's done callbacks also write
	w       *bufio.Writer
	written chan struct{} // wakes flushStored
}

func newNullSession(c net.Conn, url string, store storeFunc) *nullSession {
	return &nullSession{
		r:       bufio.NewReaderSize(c, 256<<10),
		w:       bufio.NewWriterSize(c, 64<<10),
		url:     url,
		store:   store,
		written: make(chan struct{}, 1),
	}
}

// run handles frames until the client disconnects. It flushes responses whenever no further input
// is buffered.
func (s *nullSession) run() error {
	if s.store != nil {
		var flusher sync.WaitGroup
		ended := make(chan struct{})
		flusher.Go(func() { s.flushStored(ended) })
		defer flusher.Wait()
		defer close(ended)
	}

	for {
		if s.r.Buffered() == 0 {
			if err := s.flush(); err != nil {
				return err
			}
		}

		command, rest, err := s.next()
		if err != nil {
			return err
		}

		s.handle(command, rest)
	}
}

func (s *nullSession) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.w.Flush()
}

// flushStored flushes the receipts that the store's callbacks have written.
func (s *nullSession) flushStored(ended <-chan struct{}) {
	for {
		select {
		case <-ended:
			return
		case <-s.written:
		}

		_ = s.flush() // run gets the same error
	}
}

// next reads a frame and returns its command, and the metadata and payload that follow it.
func (s *nullSession) next() (command, rest []byte, err error) {
	var head [4]byte
	if _, err := io.ReadFull(s.r, head[:]); err != nil {
		return nil, nil, err
	}

	size := binary.BigEndian.Uint32(head[:])
	if size < 4 || size > maxFrame {
		return nil, nil, fmt.Errorf("frame of %d bytes", size)
	}

	if int(size) > cap(s.frame) {
		s.frame = make([]byte, size)
	}

	frame := s.frame[:size]
	if _, err := io.ReadFull(s.r, frame); err != nil {
		return nil, nil, err
	}

	length := binary.BigEndian.Uint32(frame)
	if length > size-4 {
		return nil, nil, fmt.Errorf("command of %d bytes in a frame of %d", length, size)
	}

	return frame[4 : 4+length], frame[4+length:], nil
}

func (s *nullSession) handle(command, rest []byte) {
	switch number(command, 1) {
	case cmdConnect:
		s.write(cmdConnected, message{}.text(1, "null").number(2, 21).number(3, 5<<20))
	case cmdPartitions:
		s.write(cmdPartitionsResponse,
			message{}.number(1, 0).number(2, number(part(command, cmdPartitions), 2)).number(3, 0))
	case cmdLookup:
		s.write(cmdLookupResponse,
			message{}.text(1, s.url).number(3, 1).number(4, number(part(command, cmdLookup), 2)).number(5, 1))
	case cmdProducer:
		s.write(cmdProducerSuccess,
			message{}.number(1, number(part(command, cmdProducer), 3)).text(2, "null").number(3, ^uint64(0)))
	case cmdSend:
		s.entry++
		send := part(command, cmdSend)
		id := message{}.number(1, 1).number(2, s.entry)
		receipt := message{}.number(1, number(send, 1)).number(2, number(send, 2)).text(3, string(id))
		if s.store == nil {
			s.write(cmdSendReceipt, receipt)
			return
		}

		s.store(bytes.Clone(rest), func() {
			s.write(cmdSendReceipt, receipt)

			select {
			case s.written <- struct{}{}:
			default:
			}
		})
	case cmdCloseProducer:
		s.write(cmdSuccess, message{}.number(1, number(part(command, cmdCloseProducer), 2)))
	case cmdPing:
		s.write(cmdPong, nil)
	}
}

// write buffers a command. The next flush reports any error.
func (s *nullSession) write(kind protowire.Number, m message) {
	command := message{}.number(1, uint64(kind)).text(kind, string(m))
	head := binary.BigEndian.AppendUint32(nil, uint32(len(command)+4))
	head = binary.BigEndian.AppendUint32(head, uint32(len(command)))
	s.mu.Lock()
	defer s.mu.Unlock()

	_, _ = s.w.Write(head)
	_, _ = s.w.Write(command)
}

// message is an encoded protobuf message that is built field by field.
type message []byte

func (m message) number(field protowire.Number, v uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, field, protowire.VarintType), v)
}

func (m message) text(field protowire.Number, s string) message {
	return protowire.AppendString(protowire.AppendTag(m, field, protowire.BytesType), s)
}

// number returns a varint field of an encoded message, or 0 if it is absent.
func number(m []byte, field protowire.Number) uint64 {
	v, _ := protowire.ConsumeVarint(value(m, field, protowire.VarintType))
	return v
}

// part returns an embedded message, or nil if it is absent.
func part(m []byte, field protowire.Number) []byte {
	v, _ := protowire.ConsumeBytes(value(m, field, protowire.BytesType))
	return v
}

// value returns the bytes after a field's tag, or nil if the field is absent or the message is
// malformed.
func value(m []byte, field protowire.Number, kind protowire.Type) []byte {
	for len(m) > 0 {
		f, t, n := protowire.ConsumeTag(m)
		if n < 0 {
			return nil
		}

		m = m[n:]
		if f == field && t == kind {
			return m
		}

		if n = protowire.ConsumeFieldValue(f, t, m); n < 0 {
			return nil
		}

		m = m[n:]
	}

	return nil
}
