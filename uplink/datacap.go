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
	return datacap.New(u.o.DataCap, datacap.Config{
		Store: u.o.Store, Descriptors: u.o.Descriptors, Logger: u.o.Logger, Clock: u.o.Clock, MaxJitter: u.o.BackoffMax,
		// Less than a batch is left for keepalives. What the cloud has sent to a downlink arrives anyway.
		Headroom:    datacap.WireCost(u.o.BatchBytes, 1) + int64(downlinks*u.o.downBytes()),
		OnBlock:     u.onBlock,
		OnAvailable: u.rouseShort,
	})
}

// onBlock is called when the data cap or the schedule blocks or unblocks the link.
func (u *Uplink) onBlock(blocked bool) {
	for _, f := range u.forwarders() {
		f.wake()
	}
	if blocked {
		u.link.Disconnect() // stop the keepalives too, once the last producer is closed
	}
}

// rouseShort has those ask again who were refused a part of the budget.
func (u *Uplink) rouseShort() {
	for _, f := range u.forwarders() {
		if lack(f.short.Load()) != enough {
			u.start(f, f.inbox.rouse())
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
