package uplink

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A link that comes back at this machine (a modem that has dialled, a WLAN, a tunnel) brings a route of IP, and the kernel
// tells of that. One that comes back further away can only be tried.

// watchNetwork tells the gate of new routes until ctx ends. Where the kernel does not tell, the pauses hold.
func (l *link) watchNetwork(ctx context.Context) {
	news, err := listenRoutes()
	if err != nil {
		l.o.Logger.Debug("the kernel does not tell of new routes", "error", err)
		return
	}
	hearRoutes(ctx, news, l.gate)
}

// listenRoutes asks the kernel to tell of routes. It needs no rights.
func listenRoutes() (*os.File, error) {
	return listenKernel(unix.NETLINK_ROUTE, unix.RTMGRP_IPV4_ROUTE|unix.RTMGRP_IPV6_ROUTE)
}

// hearRoutes reads until run ends, and closes news.
func hearRoutes(run context.Context, news *os.File, g *gate) {
	defer news.Close()
	defer context.AfterFunc(run, func() { _ = news.SetReadDeadline(time.Now()) })()
	for b := make([]byte, routeRest); ; { // what is beyond is cut off
		n, err := news.Read(b)
		switch {
		case errors.Is(err, unix.ENOBUFS) || leadsOut(b[:max(n, 0)]): // of those that were missed any may have
			g.routed(time.Now())
		case err != nil:
			return
		}
	}
}

// Where things are in a message of rtnetlink(7): struct nlmsghdr, then struct rtmsg.
const (
	routeWhat   = 4
	routeFamily = 16
	routePrefix = routeFamily + 1
	routeKind   = routeFamily + 7
	routeRest   = routeFamily + 12
)

// leadsOut reports whether a message tells of a new route to other machines. Of IPv6 only a default route counts: every
// interface gets one to its neighbours, long before it is of use.
func leadsOut(b []byte) bool {
	return len(b) >= routeRest && binary.NativeEndian.Uint16(b[routeWhat:]) == unix.RTM_NEWROUTE &&
		b[routeKind] == unix.RTN_UNICAST && (b[routeFamily] == unix.AF_INET || b[routePrefix] == 0)
}
