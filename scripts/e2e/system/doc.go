// Package system tests the Debian package on a booted system: a real kernel and systemd under QEMU,
// without a real-time clock. Sensors publish from outside the virtual machine, and Apache Pulsar is
// the cloud.
//
// The run script in this directory builds the disk image and starts TestSystem or TestCloudInit in a
// private network namespace.
package system
