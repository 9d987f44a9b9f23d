package datacap

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Limits restricts how much traffic the link carries, and when. The zero value sets no limits.
type Limits struct {
	// Monthly is the data cap in bytes. It counts whole IP packets in both directions, including
	// retransmissions. It is 0 for no cap, or at least MinMonthly.
	Monthly int64
	// ResetDay is the day of the month on which the cap resets, from 1 to 31. A shorter month
	// resets on its last day. 0 means 1.
	ResetDay int
	// Schedule lists the times of day at which the link may be used, as comma-separated ranges such
	// as "22:00-06:00" in the time zone of Config.Clock. Empty means always.
	Schedule string
}

// MinMonthly is the smallest data cap in bytes. Connection setup would use much of a smaller one.
const MinMonthly = 1 << 20

// parsedLimits is a validated Limits.
type parsedLimits struct {
	Limits
	ranges []timeRange
}

// timeRange is a half-open range of minutes after midnight. It spans midnight if from > to.
type timeRange struct{ from, to int }

// minutes returns the length of the range.
func (r timeRange) minutes() int {
	if r.from > r.to {
		return r.to + minutesPerDay - r.from
	}

	return r.to - r.from
}

// Validate returns an error that lists every invalid field.
func (l Limits) Validate() error {
	_, err := l.parse()
	return err
}

func (l Limits) parse() (*parsedLimits, error) {
	p := &parsedLimits{Limits: l}
	p.ResetDay = max(l.ResetDay, 1)
	var errs []error
	if l.Monthly != 0 && l.Monthly < MinMonthly {
		errs = append(errs, fmt.Errorf("data cap of %d bytes a month is below the minimum of %d",
			l.Monthly, MinMonthly))
	}

	if l.ResetDay < 0 || l.ResetDay > 31 {
		errs = append(errs, fmt.Errorf("reset day %d is not a day of the month", l.ResetDay))
	}

	for _, text := range strings.Split(l.Schedule, ",") {
		text = strings.TrimSpace(text)
		if text == "" && l.Schedule == "" {
			break
		}

		from, to, _ := strings.Cut(text, "-")
		r := timeRange{}
		err := error(nil)
		if r.from, err = parseTimeOfDay(from); err == nil {
			r.to, err = parseTimeOfDay(to)
		}

		if err != nil || r.from == r.to || r.from == minutesPerDay {
			errs = append(errs, fmt.Errorf("%q is not a time of day such as 22:00-06:00", text))
			continue
		}

		p.ranges = append(p.ranges, r)
	}

	return p, errors.Join(errs...)
}

const minutesPerDay = 24 * 60

// parseTimeOfDay converts a time from 00:00 to 24:00 to minutes after midnight.
func parseTimeOfDay(text string) (int, error) {
	text = strings.TrimSpace(text)
	if text == "24:00" {
		return minutesPerDay, nil
	}

	t, err := time.Parse("15:04", text)

	return t.Hour()*60 + t.Minute(), err
}

// restricts reports whether a cap or a schedule is set.
func (l *parsedLimits) restricts() bool { return l.Monthly > 0 || len(l.ranges) > 0 }

// inSchedule reports whether the schedule allows using the link at now.
func (l *parsedLimits) inSchedule(now time.Time) bool {
	at := now.Hour()*60 + now.Minute()
	for _, r := range l.ranges {
		if sinceStart := (at - r.from + minutesPerDay) % minutesPerDay; sinceStart < r.minutes() {
			return true
		}
	}

	return len(l.ranges) == 0
}

// nextOpening returns when the next range of the schedule starts.
func (l *parsedLimits) nextOpening(now time.Time) (next time.Time) {
	year, month, day := now.Date()
	for _, r := range l.ranges {
		for more := range 2 {
			at := time.Date(year, month, day+more, 0, r.from, 0, 0, now.Location())
			if at.After(now) && (next.IsZero() || at.Before(next)) {
				next = at
			}
		}
	}

	return next
}

// month returns the number of the billing month that contains now, and when that month ends.
func (l *parsedLimits) month(now time.Time) (number int, ends time.Time) {
	year, month, _ := now.Date()
	number = year*12 + int(month) - 1
	if now.Before(l.monthStart(number, now.Location())) {
		number--
	}

	return number, l.monthStart(number+1, now.Location())
}

func (l *parsedLimits) monthStart(number int, in *time.Location) time.Time {
	year := number / 12
	month := time.Month(number%12 + 1)
	last := time.Date(year, month+1, 0, 0, 0, 0, 0, in).Day()
	return time.Date(year, month, min(l.ResetDay, last), 0, 0, 0, 0, in)
}
