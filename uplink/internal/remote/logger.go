package remote

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/log"
	"google.golang.org/protobuf/proto"
)

// A client log line that repeats within dedupInterval is suppressed, and counted on its next
// occurrence. maxDedupEntries bounds the distinct lines per interval; further ones share one
// counter.
const (
	dedupInterval   = time.Minute
	maxDedupEntries = 64
)

// logDeduper writes the official client's log to slog, and passes on the details that the client's
// errors omit.
type logDeduper struct {
	out       *slog.Logger
	onWarning func(line string, cause error) // called for every warning and error
	redact    func(string) string            // removes secrets

	onConnected func() // called when the client logs a new connection; may be nil

	mu      sync.Mutex
	entries map[string]*dedupEntry
}

type dedupEntry struct {
	since      time.Time
	suppressed int
}

func newLogDeduper(out *slog.Logger, onWarning func(line string, cause error), redact func(string) string) *logDeduper {
	return &logDeduper{out: out, onWarning: onWarning, redact: redact, entries: map[string]*dedupEntry{}}
}

func (d *logDeduper) write(level slog.Level, line string, err error, attrs []any) {
	line = d.redact(line)
	if level >= slog.LevelWarn {
		d.onWarning(line, err)
	} else if d.onConnected != nil && line == "TCP connection established" {
		d.onConnected()
	}
	if !d.out.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	cause := ""
	if err != nil {
		cause = d.redact(err.Error())
	}
	key := WithoutNumbers(line + "\x00" + cause)
	if level >= slog.LevelWarn {
		suppressed, emit := d.admit(key, time.Now())
		if !emit {
			return
		}
		if suppressed > 0 {
			attrs = append(attrs, "repeated", suppressed)
		}
	}
	if cause != "" {
		attrs = append(attrs, "err", cause)
	}
	d.out.Debug("pulsar client: "+line, attrs...) // the uplink logs the resulting state change itself
}

// WithoutNumbers removes all digits, so that lines that differ only in ports, IDs and counts
// compare equal.
func WithoutNumbers(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, s)
}

// admit reports whether to log a line now, and how many repetitions were suppressed.
func (d *logDeduper) admit(key string, now time.Time) (suppressed int, emit bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.entries[key]
	if l == nil && len(d.entries) >= maxDedupEntries {
		maps.DeleteFunc(d.entries, func(_ string, old *dedupEntry) bool { return now.Sub(old.since) >= dedupInterval })
		if len(d.entries) >= maxDedupEntries {
			key = ""
			l = d.entries[key]
		}
	}
	if l != nil {
		if now.Sub(l.since) < dedupInterval {
			l.suppressed++
			return 0, false
		}
		suppressed = l.suppressed
	}
	d.entries[key] = &dedupEntry{since: now}
	return suppressed, true
}

// slogAdapter implements the official client's logger interfaces.
type slogAdapter struct {
	out        *logDeduper
	sendErrors *sendErrorRouter // may be nil
	attrs      []any            // has no spare capacity, because several goroutines append to it
	cause      error
}

var (
	_ log.Logger = (*slogAdapter)(nil)
	_ log.Entry  = (*slogAdapter)(nil)
)

func (l *slogAdapter) with(fields log.Fields) *slogAdapter {
	attrs := l.attrs
	if l.out.out.Enabled(context.Background(), slog.LevelDebug) { // otherwise each producer would keep them unused
		for name, value := range fields {
			attrs = append(attrs, name, value)
		}
	}
	return &slogAdapter{out: l.out, sendErrors: l.sendErrors, attrs: slices.Clip(attrs), cause: l.cause}
}

// SubLogger implements log.Logger.
func (l *slogAdapter) SubLogger(fields log.Fields) log.Logger { return l.with(fields) }

// WithFields implements log.Logger.
func (l *slogAdapter) WithFields(fields log.Fields) log.Entry { return l.with(fields) }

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

// Debugf logs nothing. It passes received commands to sendErrorRouter.
func (l *slogAdapter) Debugf(format string, args ...any) {
	if format != receivedCommand || l.sendErrors == nil {
		return
	}
	if command, ok := args[0].(proto.Message); ok {
		l.sendErrors.observe(command)
	}
}

// Info logs at debug level.
func (l *slogAdapter) Info(args ...any) { l.log(slog.LevelDebug, fmt.Sprint(args...)) }

// Infof is like Info with a format.
func (l *slogAdapter) Infof(format string, args ...any) { l.Info(fmt.Sprintf(format, args...)) }

// Warn logs a line at most once per dedupInterval.
func (l *slogAdapter) Warn(args ...any) { l.log(slog.LevelWarn, fmt.Sprint(args...)) }

// Warnf is like Warn with a format.
func (l *slogAdapter) Warnf(format string, args ...any) { l.Warn(fmt.Sprintf(format, args...)) }

// Error is like Warn. The uplink reports the consequences itself.
func (l *slogAdapter) Error(args ...any) { l.log(slog.LevelWarn, fmt.Sprint(args...)) }

// Errorf is like Error with a format.
func (l *slogAdapter) Errorf(format string, args ...any) { l.Error(fmt.Sprintf(format, args...)) }

func (l *slogAdapter) log(level slog.Level, line string) {
	l.out.write(level, strings.TrimSpace(line), l.cause, l.attrs)
}
