package uplink

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
	"wayside/uplink/internal/route"
)

// Under Options.RateLimit, high routes need not wait for what others have sent while they use no more than
// a tenth of the limit, in bursts of up to highBurstBytes. Their bytes still count against the limit.
const (
	highRateShare  = 10
	highBurstBytes = 16 << 10
)

// rateBurstBytes is how much a rate limit lets through at once after a pause.
const rateBurstBytes = 64 << 10

// SetRateLimit changes Options.RateLimit while running.
func (u *Uplink) SetRateLimit(bytesPerSecond int64) {
	u.limiter.SetLimit(limitOf(bytesPerSecond))
	u.highShare.SetLimit(limitOf(bytesPerSecond) / highRateShare)
	u.interruptAll()
}

func limitOf(bytesPerSecond int64) rate.Limit {
	if bytesPerSecond <= 0 {
		return rate.Inf
	}

	return rate.Limit(bytesPerSecond)
}

func rateOf(l *rate.Limiter) int64 {
	if l.Limit() == rate.Inf {
		return 0
	}

	return int64(l.Limit())
}

// updateLimitersLocked creates or updates the rate limiter of each route in t, and their shares of the data cap.
func (u *Uplink) updateLimitersLocked(t *route.Table) {
	u.dataCap.SetPriority(slices.ContainsFunc(t.Routes, (*route.Rule).High))

	for _, r := range t.Routes {
		if u.limits[r.Name] == nil {
			u.limits[r.Name] = rate.NewLimiter(rate.Inf, rateBurstBytes)
		}

		u.limits[r.Name].SetLimit(limitOf(r.RateLimit))
	}
}

// interruptAll makes all forwarders check again whether they may send.
func (u *Uplink) interruptAll() {
	for _, f := range u.forwarders() {
		f.interrupt()
	}
}

func reserveRate(l *rate.Limiter, bytes int, now time.Time) time.Duration {
	longest := time.Duration(0)
	for bytes > 0 { // a reservation cannot exceed the burst
		n := min(bytes, l.Burst())
		longest = l.ReserveN(now, n).DelayFrom(now)
		bytes -= n
	}

	return longest
}

// SetDataCap changes Options.DataCap while running. If c is invalid, nothing changes.
func (u *Uplink) SetDataCap(c DataCap) error {
	if err := u.dataCap.SetLimits(c); err != nil {
		return fmt.Errorf("uplink: %w", err)
	}

	return nil
}

func (u *Uplink) newDataCap(downlinks int) (*datacap.Controller, error) {
	return datacap.New(u.opts.DataCap, datacap.Config{
		Store:       u.opts.Store,
		Descriptors: u.opts.Descriptors,
		Logger:      u.opts.Logger,
		Clock:       u.opts.Clock,
		MaxJitter:   u.opts.BackoffMax,
		Headroom:    u.opts.dataCapHeadroom(downlinks),
		OnBlock:     u.onBlock,
		OnAvailable: u.wakeDataCapWaiters,
	})
}

// dataCapHeadroom returns how many bytes before the end of the cap the link is blocked. Some are left for
// keepalives. What the cloud has sent to a downlink arrives anyway.
func (o *Options) dataCapHeadroom(downlinks int) int64 {
	return datacap.WireCost(32<<10) + int64(downlinks*o.DownlinkBytes)
}

// onBlock is called when the data cap or the schedule blocks or unblocks the link.
func (u *Uplink) onBlock(blocked bool) {
	u.interruptAll()
	if blocked {
		u.pool.Disconnect() // stop the keepalives too, once the last producer is closed
	}
}

// capReserved returns why the rest of the data cap is not for this route, or "".
func (s *stream) capReserved() string {
	if s.route.High() {
		return ""
	}

	return s.link.dataCap.NormalBlocked()
}

// wakeDataCapWaiters wakes the forwarders whose data cap reservation was denied.
func (u *Uplink) wakeDataCapWaiters() {
	for _, f := range u.forwarders() {
		if f.reporter.shortfall.Load() != shortfallNone {
			f.interrupt()
		}
	}
}

func (u *Uplink) dataCapStatus(topics []TopicStatus) api.DataCapStatus {
	var sent, stored, unsent int64
	for i := range topics {
		sent += topics[i].SentBytes
		stored += topics[i].BacklogBytes
		unsent += topics[i].toSentBytes(topics[i].BacklogBytes)
	}

	status := u.dataCap.Status(sent, unsent)
	if unsent > stored { // users compare it with the stored size of the backlog
		status.Later = int64(float64(status.Later) / float64(unsent) * float64(stored))
	}

	return status
}
