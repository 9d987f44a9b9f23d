package daemon

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
)

func TestRepeatedWarningsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := newLogger(&out, "text", &slog.LevelVar{}, cmdtest.Env(), func() {}, strings.Clone)

		for i := range 1000 {
			log.With("topic", i).Warn("flood")
			log.Info("state")
		}

		warnings := strings.Count(out.String(), "flood")
		infos := strings.Count(out.String(), "state")
		if warnings != 100 || infos != 1000 {
			t.Errorf("%d warnings and %d INFO lines, want 100 and 1000", warnings, infos)
		}

		time.Sleep(time.Minute)
		if log.Warn("flood"); !strings.HasSuffix(out.String(), "msg=flood suppressed=900\n") {
			t.Error("the next window does not report 900 suppressed lines")
		}
	})
}

func TestJournalLinesCarryAPriority(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}

	defer func() { _ = f.Close() }()

	var st syscall.Stat_t
	if err := syscall.Fstat(int(f.Fd()), &st); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ stream, want string }{
		{journalStreamID(&st), "<4>msg=slow disk=sda\n"},
		{"1:1", " level=WARN msg=slow disk=sda\n"},
	} {
		if err := f.Truncate(0); err != nil {
			t.Fatal(err)
		}

		env := func(string) (string, bool) { return c.stream, true }
		newLogger(f, "text", &slog.LevelVar{}, env, func() {}, strings.Clone).Warn("slow", "disk", "sda")
		got, err := os.ReadFile(f.Name())
		if err != nil || !bytes.HasSuffix(got, []byte(c.want)) ||
			(c.want[0] == '<' && !bytes.Contains(got, []byte(c.want))) {
			t.Errorf("%s: got %q, want %q (%v)", c.stream, got, c.want, err)
		}
	}
}
