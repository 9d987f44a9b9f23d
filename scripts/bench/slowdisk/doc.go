// Command slowdisk serves a disk image through FUSE with the timing of an SD card, as the backing
// file of a loop device. Start it with scripts/bench/sdcard.
//
//	slowdisk [-write 10] [-read 40] [-seek 1.6ms] [-flush 5ms] IMAGE MOUNTPOINT
//
// MOUNTPOINT has two files:
//
//   - "disk" is the image. It serves one request at a time, as a card does.
//   - "timing" describes the timing when it is read. Writing "off" to it suspends the timing, and
//     writing "on" resumes it.
//
// The defaults follow the SD Association's performance class A1: 10 MB/s of sequential writes and
// 500 random writes of 4 KiB per second. The read rate and the flush time are assumptions. The
// pauses of a real card's garbage collection are not simulated.
//
// The command needs root, and exits when MOUNTPOINT is unmounted.
package main
