package history

import "slices"

// Windows of the estimates, in ms.
const (
	rateWindow  = 10_000
	shortWindow = 20_000 // samples are up to 15 seconds apart, so it can be that much longer
	longWindow  = 30 * 60_000
)

// sparseInput is the number of messages per shortWindow below which longWindow is used.
const sparseInput = 10

// point holds the counters of a Sample.
type point struct {
	up                             int64 // ms since boot
	in, forwarded, written, stored int64
	held                           bool // the link is down or paused
}

// trail holds the points of a window, and the newest one before it. It is ordered oldest first.
type trail []point

// add appends p if the previous point is at least a thirtieth of the window older.
func (t *trail) add(p point, window int64) {
	if n := len(*t); n == 0 || p.up-(*t)[n-1].up >= window/30 {
		*t = append(*t, p)
	}
	*t = slices.Delete(*t, 0, t.before(p.up-window))
}

// before returns the index of the newest point at or before up, or 0 if there is none.
func (t trail) before(up int64) (i int) {
	for i+1 < len(t) && t[i+1].up <= up {
		i++
	}
	return i
}

// estimator derives rates from the counters of recent samples.
type estimator struct {
	short, long    trail
	previous, last point
}

func (e *estimator) add(p point) {
	e.short.add(p, shortWindow)
	e.long.add(p, longWindow)
	e.previous, e.last = e.last, p
}

// perSecond returns the rate of a counter that has grown by n since base.
func (e *estimator) perSecond(n int64, base point) float64 {
	return float64(n) * 1000 / float64(max(e.last.up-base.up, 1000))
}

func (e *estimator) rates() Rates {
	base := e.short[e.short.before(e.last.up-rateWindow)]
	return Rates{In: e.perSecond(e.last.in-base.in, base), Forwarded: e.perSecond(e.last.forwarded-base.forwarded, base)}
}

// base returns the start of the window for the forecast. A sensor that reports once a minute needs
// the long window, or the forecast would come and go.
func (e *estimator) base() point {
	short, long := e.short[0], e.long[0]
	sparse := e.last.in-short.in < sparseInput && (e.last.in-long.in)*shortWindow < sparseInput*(e.last.up-long.up)
	if sparse && e.last.stored >= short.stored {
		return long
	}
	return short
}

func (e *estimator) forecast(free int64, limit Limit) Forecast {
	base := e.base()
	f := Forecast{LimitedBy: limit, FreeBytes: free, Growth: e.perSecond(e.last.stored-base.stored, base)}
	input := e.perSecond(e.last.written-base.written, base)
	switch {
	case e.last.held && !base.held: // The window began before the outage, so its growth is too low.
		f.Growth = max(f.Growth, input)
	case !e.last.held && f.Growth > 0:
		// Messages in flight are part of the backlog. While the link works, growth therefore counts only
		// if two samples show that it is a notable part of the input.
		if e.perSecond(min(e.previous.stored, e.last.stored)-base.stored, base) <= input/10 {
			f.Growth = 0
		}
	}
	seconds := func(rate float64) *int64 {
		switch {
		case free == 0:
			return new(int64(0))
		case rate <= 0:
			return nil
		}
		return new(int64(min(float64(free)/rate, 1<<40)))
	}
	f.SecondsUntilFull, f.OfflineSeconds = seconds(f.Growth), seconds(max(input, f.Growth))
	return f
}
