package uplink

import (
	"fmt"

	"wayside/uplink/api"
	"wayside/uplink/internal/datacap"
)

// SetDataCap changes Options.DataCap while running. If c is invalid, nothing changes.
func (u *Uplink) SetDataCap(c DataCap) error {
	if err := u.dataCap.SetLimits(c); err != nil {
		return fmt.Errorf("uplink: %w", err)
	}
	return nil
}

func (u *Uplink) newDataCap(downlinks int) (*datacap.Controller, error) {
	return datacap.New(u.opts.DataCap, datacap.Config{
		Store: u.opts.Store, Descriptors: u.opts.Descriptors, Logger: u.opts.Logger, Clock: u.opts.Clock, MaxJitter: u.opts.BackoffMax,
		// Less than a batch is left for keepalives. What the cloud has sent to a downlink arrives
		// anyway.
		Headroom:    datacap.WireCost(u.opts.BatchBytes, 1) + int64(downlinks*u.opts.downlinkWindowBytes()),
		OnBlock:     u.onBlock,
		OnAvailable: u.wakeDataCapWaiters,
	})
}

// onBlock is called when the data cap or the schedule blocks or unblocks the link.
func (u *Uplink) onBlock(blocked bool) {
	for _, f := range u.forwarders() {
		f.wake()
	}
	if blocked {
		u.pool.Disconnect() // stop the keepalives too, once the last producer is closed
	}
}

// wakeDataCapWaiters wakes the forwarders whose data cap reservation was denied.
func (u *Uplink) wakeDataCapWaiters() {
	for _, f := range u.forwarders() {
		if shortfall(f.shortfall.Load()) != shortfallNone {
			u.start(f, f.mailbox.signal())
		}
	}
}

func (u *Uplink) dataCapStatus(topics []TopicStatus) api.DataCapStatus {
	var sent, backlog int64
	for i := range topics {
		sent += topics[i].SentBytes
		backlog += topics[i].BacklogBytes
	}
	return u.dataCap.Status(sent, backlog)
}
