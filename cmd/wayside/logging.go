package main

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"os"
	"syscall"

	"wayside/cmd/wayside/internal/tty"
)

// newLogger writes in the configured format. Its level may be changed later.
func newLogger(w io.Writer, format string, level *slog.LevelVar, env func(string) (string, bool)) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	switch {
	case format == "json":
		return slog.New(newLimitedHandler(slog.NewJSONHandler(w, options)))
	case toJournal(w, env):
		w, options.ReplaceAttr = journalWriter{w}, withoutTime
	}
	return slog.New(newLimitedHandler(slog.NewTextHandler(w, options)))
}

// toJournal reports whether the system's journal reads what is written, which notes the time by
// itself. It names the file that it has given us: systemd.exec(5).
func toJournal(w io.Writer, env func(string) (string, bool)) bool {
	name, _ := env("JOURNAL_STREAM")
	f, ok := tty.Unescaped(w).(*os.File)
	if name == "" || !ok {
		return false
	}
	var st syscall.Stat_t
	return syscall.Fstat(int(f.Fd()), &st) == nil && name == journalName(&st)
}

// journalName is what the journal calls a file.
func journalName(st *syscall.Stat_t) string { return fmt.Sprintf("%d:%d", st.Dev, st.Ino) }

func withoutTime(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}

// journalWriter puts a line's level where the journal looks for it, so that journalctl -p finds it:
// sd-daemon(3).
type journalWriter struct{ w io.Writer }

func (j journalWriter) Write(line []byte) (int, error) {
	level, rest, _ := bytes.Cut(line, []byte(" "))
	priority := map[string]string{"level=DEBUG": "<7>", "level=INFO": "<6>", "level=WARN": "<4>", "level=ERROR": "<3>"}[string(level)]
	if _, err := j.w.Write(append([]byte(priority), rest...)); err != nil {
		return 0, err
	}
	return len(line), nil
}

// logLevel knows the names that log.level admits.
func logLevel(name string) slog.Level {
	return map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
	}[name]
}
