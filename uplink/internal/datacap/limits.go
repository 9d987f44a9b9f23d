package datacap

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Limits says how much may go over the link, and when. Without Budget and Hours nothing is
// bounded.
type Limits struct {
	// Monthly is for a month, in bytes as a provider counts them: both ways, whole IP packets,
	// what TCP sent again too. 0 is none, else at least MinMonthly.
	Monthly int64
	// ResetDay is the one of the month on which the budget begins anew, 1 to 31, or the last one
	// of a shorter month. 0 is 1.
	ResetDay int
	// Schedule are the times of day in which the link may be used, in the zone of Options.Clock:
	// "22:00-06:00", or several with commas. "" is always.
	Schedule string
}

// MinMonthly is the smallest Budget: of less a good part would go for connecting.
const MinMonthly = 1 << 20

// parsedLimits is a Tariff that was checked.
type parsedLimits struct {
	Limits
	ranges []timeRange
}

// timeRange is a part of the day in minutes. It goes over midnight if it does not end behind
// its beginning.
type timeRange struct{ from, to int }

// Validate says everything that is wrong with it.
func (t Limits) Validate() error {
	_, err := t.parse()
	return err
}

func (t Limits) parse() (*parsedLimits, error) {
	p := &parsedLimits{Limits: t}
	p.ResetDay = max(t.ResetDay, 1)
	var errs []error
	if t.Monthly != 0 && t.Monthly < MinMonthly {
		errs = append(errs, fmt.Errorf("budget: %d bytes a month, at least %d are possible", t.Monthly, MinMonthly))
	}
	if t.ResetDay < 0 || t.ResetDay > 31 {
		errs = append(errs, fmt.Errorf("budget day: %d is no day of a month", t.ResetDay))
	}
	for _, text := range strings.Split(t.Schedule, ",") {
		if text = strings.TrimSpace(text); text == "" && t.Schedule == "" {
			break
		}
		from, to, _ := strings.Cut(text, "-")
		s, err := timeRange{}, error(nil)
		if s.from, err = parseTimeOfDay(from); err == nil {
			s.to, err = parseTimeOfDay(to)
		}
		if err != nil || s.from == s.to || s.from == minutesPerDay {
			errs = append(errs, fmt.Errorf("%q is not a time of day such as 22:00-06:00", text))
			continue
		}
		p.ranges = append(p.ranges, s)
	}
	return p, errors.Join(errs...)
}

const minutesPerDay = 24 * 60

// parseTimeOfDay reads a time of day up to 24:00.
func parseTimeOfDay(text string) (int, error) {
	text = strings.TrimSpace(text)
	if text == "24:00" {
		return minutesPerDay, nil
	}
	t, err := time.Parse("15:04", text)
	return t.Hour()*60 + t.Minute(), err
}

// restricts reports whether there is anything to look after.
func (t *parsedLimits) restricts() bool { return t.Monthly > 0 || len(t.ranges) > 0 }

// inSchedule reports whether the link may be used at a time of day.
func (t *parsedLimits) inSchedule(now time.Time) bool {
	at := now.Hour()*60 + now.Minute()
	for _, s := range t.ranges {
		if s.from < s.to && s.from <= at && at < s.to || s.from > s.to && (s.from <= at || at < s.to) {
			return true
		}
	}
	return len(t.ranges) == 0
}

// nextOpening is when the next span begins.
func (t *parsedLimits) nextOpening(now time.Time) (next time.Time) {
	year, month, day := now.Date()
	for _, s := range t.ranges {
		for more := range 2 {
			at := time.Date(year, month, day+more, 0, s.from, 0, 0, now.Location())
			if at.After(now) && (next.IsZero() || at.Before(next)) {
				next = at
			}
		}
	}
	return next
}

// month is the number of the budget's month that a moment lies in, and when the next one
// begins.
func (t *parsedLimits) month(now time.Time) (number int, ends time.Time) {
	year, month, _ := now.Date()
	number = year*12 + int(month) - 1
	if now.Before(t.monthStart(number, now.Location())) {
		number--
	}
	return number, t.monthStart(number+1, now.Location())
}

func (t *parsedLimits) monthStart(number int, in *time.Location) time.Time {
	year, month := number/12, time.Month(number%12+1)
	last := time.Date(year, month+1, 0, 0, 0, 0, 0, in).Day()
	return time.Date(year, month, min(t.ResetDay, last), 0, 0, 0, 0, in)
}
