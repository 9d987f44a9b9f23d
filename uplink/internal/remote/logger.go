package remote

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/apache/pulsar-client-go/pulsar/log"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"wayside/wire"
)

// slogAdapter implements the official client's logger interfaces. It passes on to the pool the details
// that the client's errors omit. It logs everything at DEBUG, because the uplink reports the consequences itself.
type slogAdapter struct {
	pool   *Pool
	client *client // may be nil
	attrs  []any   // has no spare capacity, because several goroutines append to it
	cause  error
	peer   *url.URL // the address that a connection has dialed, or nil
	local  net.Addr // the local address of a connection, or nil
}

var (
	_ log.Logger = (*slogAdapter)(nil)
	_ log.Entry  = (*slogAdapter)(nil)
)

func (l *slogAdapter) with(fields log.Fields) *slogAdapter {
	attrs := l.attrs
	if l.pool.cfg.Logger.Enabled(context.Background(), slog.LevelDebug) {
		// otherwise each producer would keep them unused
		for name, value := range fields {
			attrs = append(attrs, name, value)
		}
	}

	derived := *l
	derived.attrs = slices.Clip(attrs)
	if peer, ok := fields["remote_addr"].(*url.URL); ok {
		derived.peer = peer
	}

	if local, ok := fields["local_addr"].(net.Addr); ok {
		derived.local = local
	}

	return &derived
}

// SubLogger implements log.Logger.
func (l *slogAdapter) SubLogger(fields log.Fields) log.Logger { return l.with(fields) }

// WithFields implements log.Logger.
func (l *slogAdapter) WithFields(fields log.Fields) log.Entry {
	if l.client != nil {
		l.client.observeFields(fields)
	}

	return l.with(fields)
}

// WithField implements log.Logger.
func (l *slogAdapter) WithField(name string, value any) log.Entry {
	return l.with(log.Fields{name: value})
}

// WithError implements log.Logger.
func (l *slogAdapter) WithError(err error) log.Entry {
	e := l.with(nil)
	if err != nil {
		e.cause = err
	}

	return e
}

// Debug logs nothing, because the client calls it for every message.
func (l *slogAdapter) Debug(...any) {}

// Debugf logs nothing. It passes on the answers of the cloud that the client does not report. The client calls it with
// each command before it handles that.
func (l *slogAdapter) Debugf(format string, args ...any) {
	switch {
	case l.client == nil:
	case format == receivedPartitions:
		l.client.observePartitions(args[0], args[1])
	case format == closedUnused:
		l.client.unusedClosed.Add(1)
	case format == receivedCommand:
		if command, ok := args[0].(proto.Message); ok {
			addMissingBody(command.ProtoReflect())
			l.client.sendErrors.observe(command)
			l.client.observeNotReady(command)
			l.client.observePing(l.local, command)
		}
	}
}

// addMissingBody gives an empty body to a command of the client's own BaseCommand type that has none, because the
// client would panic. An empty body names no request or producer, so the client ignores it. In the Pulsar protocol, the
// field number of a body is the value of the command's type.
func addMissingBody(command protoreflect.Message) {
	fields := command.Descriptor().Fields()
	kind := command.Get(fields.ByName("type")).Enum()
	if body := fields.ByNumber(protoreflect.FieldNumber(kind)); body != nil && body.Message() != nil {
		command.Mutable(body)
	}
}

// Info logs at debug level.
func (l *slogAdapter) Info(args ...any) { l.log(slog.LevelDebug, fmt.Sprint(args...)) }

// Infof is like Info with a format.
func (l *slogAdapter) Infof(format string, args ...any) { l.Info(fmt.Sprintf(format, args...)) }

// Warn logs a line, and looks for the cause of a connection failure in it.
func (l *slogAdapter) Warn(args ...any) { l.log(slog.LevelWarn, fmt.Sprint(args...)) }

// Warnf is like Warn with a format.
func (l *slogAdapter) Warnf(format string, args ...any) { l.Warn(fmt.Sprintf(format, args...)) }

// Error is like Warn.
func (l *slogAdapter) Error(args ...any) { l.log(slog.LevelWarn, fmt.Sprint(args...)) }

// Errorf is like Error with a format.
func (l *slogAdapter) Errorf(format string, args ...any) { l.Error(fmt.Sprintf(format, args...)) }

func (l *slogAdapter) log(level slog.Level, line string) {
	p := l.pool
	attrs := l.attrs
	line = p.auth.redact(strings.TrimSpace(line))
	switch {
	case l.peer != nil && strings.Contains(line, wire.OwnUplink):
		p.setHint(p.ownBrokerError(l.peer.Host).text, true)
	case level >= slog.LevelWarn:
		p.onClientLog(line, l.cause)
	case line == "TCP connection established":
		_ = p.meter.Poll() // A short-lived connection must be counted too.
	}

	if l.cause != nil {
		attrs = append(attrs, "err", p.auth.redact(l.cause.Error()))
	}

	p.cfg.Logger.Debug("pulsar client: "+line, attrs...)
}
