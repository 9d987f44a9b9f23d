package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge"
	"wayside/edge/clients"
	"wayside/edge/listener"
	"wayside/edge/memory"
)

// conn is one client connection.
type conn struct {
	srv           *Server
	nc            net.Conn
	log           *slog.Logger
	address, host string // of the client, with and without the port
	ctx           context.Context
	cancel        context.CancelCauseFunc
	leave         func() // releases the slot for unauthenticated connections

	// Constant once the client is authenticated.
	role, clientID string
	listed         *clients.Entry // for CountIn and CountOut
}

func newConn(s *Server, nc net.Conn, leave func()) *conn {
	c := &conn{srv: s, nc: nc, leave: leave, address: nc.RemoteAddr().String(), host: listener.HostOf(nc.RemoteAddr())}
	c.log = s.log.With("peer", c.address)
	c.ctx, c.cancel = context.WithCancelCause(s.ctx)
	return c
}

func (c *conn) stopReading(cause error) { c.cancel(cause) }

func (c *conn) logClose(err error) { c.log.Debug("Kafka connection closed", "err", err) }

func (c *conn) noteTopic(edge.TopicName) {}

// refuse counts, logs and records that operation has failed with an error of the core, and returns
// the error's code. operation is part of the log message, so it must not be client input. topic may
// be empty. It is safe for concurrent use.
func (c *conn) refuse(operation, topic string, err error) errorCode {
	c.srv.stats.refused.Add(1)
	c.log.Debug(operation+" refused", "topic", topic, "err", err)
	return codeOf(err)
}

func (c *conn) serve() {
	c.leave()
	context.AfterFunc(c.ctx, func() { _ = c.nc.Close() })
	var err error
	for err == nil {
		err = c.serveRequest()
	}
	c.cancel(err)
	c.logClose(err)
}

func (c *conn) serveRequest() error {
	var head [14]byte
	if _, err := io.ReadFull(c.nc, head[:]); err != nil {
		return err
	}
	be := binary.BigEndian
	size, key, version := int(be.Uint32(head[:])), kmsg.Key(be.Uint16(head[4:])), int16(be.Uint16(head[6:]))
	i := slices.IndexFunc(c.srv.requests, func(t requestType) bool { return t.key == key })
	if i < 0 || size < 10 || size > c.srv.opts.MaxMessageSize+64<<10 {
		return errors.ErrUnsupported
	}
	lease, err := c.srv.broker.Memory().Acquire(c.ctx, memory.PoolPublish, int64(size))
	if err != nil {
		return err
	}
	body := make([]byte, size-10)
	if _, err = io.ReadFull(c.nc, body); err != nil {
		lease.Release()
		return err
	}
	n := max(int16(be.Uint16(head[12:])), 0)
	c.clientID, body = string(body[:n]), body[n:]
	req := c.srv.requests[i].newRequest()
	req.SetVersion(version)
	if req.IsFlexible() {
		body = body[1:]
	}
	if err := req.ReadFrom(body); err != nil {
		lease.Release()
		return err
	}
	r := c.srv.requests[i].serve(c, c.ctx, req, lease)
	defer r.lease.Release()
	if r.wait != nil {
		r.response = r.wait(c.ctx)
	}
	if r.response == nil {
		return nil
	}
	r.response.SetVersion(version)
	out := append(make([]byte, 4), head[8:12]...)
	if req.IsFlexible() && key != kmsg.ApiVersions {
		out = append(out, 0)
	}
	out = r.response.AppendTo(out)
	be.PutUint32(out, uint32(len(out)-4))
	_, err = c.nc.Write(out)
	return err
}
