// Package netlink subscribes to notifications of the Linux kernel. The uplink uses them to learn
// of new IP routes and of closed TCP connections.
package netlink
