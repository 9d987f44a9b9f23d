package datacap

import (
	"strings"
	"testing"
	"time"
)

func at(text string) time.Time {
	t, err := time.ParseInLocation("2006-01-02 15:04", text, time.UTC)
	if err != nil {
		panic(err)
	}

	return t
}

func TestSchedule(t *testing.T) {
	p, err := Limits{Schedule: "22:00-06:30, 12:00-13:00,23:59-24:00"}.parse()
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		now  string
		open bool
		next string
	}{
		{"2026-12-31 21:59", false, "2026-12-31 22:00"},
		{"2026-12-31 22:00", true, "2026-12-31 23:59"},
		{"2027-01-01 06:29", true, "2027-01-01 12:00"},
		{"2027-01-01 06:30", false, "2027-01-01 12:00"},
		{"2027-01-01 12:59", true, "2027-01-01 22:00"},
		{"2027-01-01 13:00", false, "2027-01-01 22:00"},
		{"2027-01-01 23:59", true, "2027-01-02 12:00"},
	} {
		if open, next := p.inSchedule(at(c.now)), p.nextOpening(at(c.now)); open != c.open || !next.Equal(at(c.next)) {
			t.Errorf("%s: got open = %v, next opening %v", c.now, open, next)
		}
	}

	if always, _ := (Limits{}).parse(); !always.inSchedule(at("2027-01-01 00:00")) || always.restricts() {
		t.Error("an empty schedule restricts the link")
	}
}

func TestMonthBoundaries(t *testing.T) {
	for _, c := range []struct {
		day       int
		now, ends string
	}{
		{0, "2026-12-31 23:59", "2027-01-01 00:00"},
		{15, "2027-01-14 23:59", "2027-01-15 00:00"},
		{15, "2027-01-15 00:00", "2027-02-15 00:00"},
		{31, "2027-02-27 23:59", "2027-02-28 00:00"},
		{31, "2027-02-28 00:00", "2027-03-31 00:00"},
		{31, "2027-03-31 00:00", "2027-04-30 00:00"},
	} {
		p, err := Limits{Monthly: MinMonthly, ResetDay: c.day}.parse()
		if err != nil {
			t.Fatal(err)
		}

		number, ends := p.month(at(c.now))
		if next, _ := p.month(ends); !ends.Equal(at(c.ends)) || next != number+1 {
			t.Errorf("day %d, %s: ends %v, number %d then %d", c.day, c.now, ends, number, next)
		}
	}
}

func TestInvalidLimits(t *testing.T) {
	_, err := Limits{Monthly: 1000, ResetDay: 32, Schedule: "22-6, 08:00-08:00, 24:00-02:00,"}.parse()
	for _, want := range []string{
		"1000 bytes a month", "32 is not a day", `"22-6"`, `"08:00-08:00"`, `"24:00-02:00"`, `""`,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error = %v, want it to contain %s", err, want)
		}
	}
}
