package main

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"wayside/cmd/wayside/internal/cmdtest"
)

func TestRepeatedWarningsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		log := newLogger(&out, "text", &slog.LevelVar{}, cmdtest.Env())
		for i := range 1000 {
			log.With("topic", i).Warn("flood")
			log.Info("state")
		}
		if warnings, infos := strings.Count(out.String(), "flood"), strings.Count(out.String(), "state"); warnings != 100 || infos != 1000 {
			t.Errorf("%d warnings and %d INFO lines, want 100 and 1000", warnings, infos)
		}
		time.Sleep(time.Minute)
		if log.Warn("flood"); !strings.HasSuffix(out.String(), "msg=flood suppressed=900\n") {
			t.Error("the next window does not report 900 suppressed lines")
		}
	})
}
