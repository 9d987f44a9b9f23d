package rules

import (
	"strconv"
	"testing"
	"time"
)

func TestRejectionsOfEverNewKeysAreAStreakForADay(t *testing.T) {
	var s streaks
	now := time.Now()

	for i := range ruleStreakLimit {
		if got := s.example(now); got != "" {
			t.Fatalf("a streak after %d rejections: %s", i, got)
		}

		s.reject(stageInput, strconv.Itoa(i), "not JSON", now)
	}

	if got := s.example(now); got == "" || len(s.byKey) > maxStreaks {
		t.Errorf("got the example %q and %d keys", got, len(s.byKey))
	}

	if got := s.example(now.Add(streakLifetime)); got != "" {
		t.Errorf("a streak after a day: %s", got)
	}
}

func TestOnlyFrequentRejectionsAreAStreak(t *testing.T) {
	for successes, want := range map[int]bool{0: true, 1: true, streakSuccesses: false} {
		var s streaks
		for range ruleStreakLimit {
			s.reject(stageInput, "a", "not JSON", time.Now())

			for range successes {
				s.succeed(stageInput, "a")
			}
		}

		if got := s.example(time.Now()); (got != "") != want {
			t.Errorf("with %d successes after each rejection, the example is %q", successes, got)
		}
	}
}

func TestDailyRejectionsAreAStreak(t *testing.T) {
	var s streaks
	now := time.Now()

	for range keyStreakLimit {
		now = now.Add(24*time.Hour + time.Second)
		s.reject(stageInput, "meter", "not JSON", now)
	}

	if s.example(now) == "" {
		t.Error("no streak, although every daily message was rejected")
	}

	if got := s.example(now.Add(streakLifetime)); got != "" {
		t.Errorf("a streak a day after the last rejection: %s", got)
	}
}
