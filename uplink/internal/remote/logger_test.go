package remote

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

func TestClientLogIsDeduplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		var seen []string
		f := newLogDeduper(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})), func(line string, cause error) { seen = append(seen, fmt.Sprint(line, ": ", cause)) },
			func(text string) string { return strings.ReplaceAll(text, "hunter2", "***") })
		var l log.Logger = &slogAdapter{out: f}
		l = l.SubLogger(log.Fields{"topic": "t"})
		for i := range 50 {
			l.WithError(fmt.Errorf("read 127.0.0.1:%d: reset by hunter2", 40_000+i)).Warn("Failed to write on connection")
		}
		if n := strings.Count(out.String(), "\n"); n != 1 || !strings.Contains(out.String(), "topic=t") || !strings.Contains(out.String(), "reset by ***") {
			t.Errorf("%d lines: %s", n, out.String())
		}
		time.Sleep(2 * time.Minute)
		l.WithError(errors.New("read 127.0.0.1:9: reset by hunter2")).Warn("Failed to write on connection")
		if !strings.Contains(out.String(), "repeated=49") {
			t.Error(out.String())
		}
		if len(seen) != 51 || seen[50] != "Failed to write on connection: read 127.0.0.1:9: reset by hunter2" {
			t.Errorf("onWarning was called %d times, want 51", len(seen))
		}
		l.Debugf("debug line %d", 1)
		if strings.Contains(out.String(), "debug line") {
			t.Error(out.String())
		}
		before := strings.Count(out.String(), "\n")
		for range 10 {
			for i := range 1000 { // distinct lines must not grow the map or the log without bound
				l.Warn(strings.Repeat("x", i))
			}
		}
		if n := strings.Count(out.String(), "\n") - before; len(f.entries) > maxDedupEntries+1 || n > maxDedupEntries {
			t.Errorf("%d remembered, %d lines", len(f.entries), n)
		}
	})
}
