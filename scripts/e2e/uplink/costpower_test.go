package uplink

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"wayside/scripts/e2e/harness"
)

// A loopDisk is an ext4 file system in an image file, whose power a test can cut.
type loopDisk struct {
	t     *testing.T
	image string
	dir   string // the mount point
}

func mountLoopDisk(t *testing.T) *loopDisk {
	d := &loopDisk{t: t, image: filepath.Join(t.TempDir(), "image"), dir: t.TempDir()}

	d.run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", d.image, "4G")
	d.run("mount", "-o", "loop", d.image, d.dir)
	t.Cleanup(func() { d.run("umount", "--lazy", d.dir) })

	return d
}

func (d *loopDisk) run(name string, args ...string) {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", name, err, out)
	}
}

// cutPower discards everything that the kernel has not written to the image, and mounts what is left.
func (d *loopDisk) cutPower() {
	const (
		shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN in linux/ext4.h
		noLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
	)

	// This file shows that the cut takes what was not synced.
	unsynced := filepath.Join(d.dir, "unsynced")
	harness.Must(d.t, os.WriteFile(unsynced, []byte("lost"), 0o600))

	root, err := os.Open(d.dir)
	harness.Must(d.t, err)
	harness.Must(d.t, unix.IoctlSetPointerInt(int(root.Fd()), shutdown, noLogFlush))
	harness.Must(d.t, root.Close())

	// The mount namespaces of other sites keep the stopped file system mounted, so a copy takes its place.
	d.run("umount", "--lazy", d.dir)
	d.run("cp", "--sparse=always", d.image, d.image+".cut")
	d.image += ".cut"
	d.run("mount", "-o", "loop", d.image, d.dir)

	if data, _ := os.ReadFile(unsynced); string(data) == "lost" {
		d.t.Fatal("a file that was not synced has survived the power cut")
	}
}

// measurePowerCut records the percentage of the readings of an outage that reach the cloud, if the power fails directly
// after the last acknowledgement.
func (s *costSite) measurePowerCut() {
	const quiet = 3 * readmeLinger

	s.path.change(func(l *linkShape) { l.down = true })
	before := s.published.Load()

	stop := s.startSensors(mediumLoad)
	time.Sleep(s.run.duration + 30*time.Second) // not a whole minute, at which Mosquitto may just have saved
	stop()

	acknowledged := s.published.Load() - before

	if s.gateway != nil {
		s.gateway.Kill()
		s.disk.cutPower()
		s.startGateway(s.gateway.Config)
	} else {
		s.bridge.kill()
		s.disk.cutPower()
		s.startLocalMosquitto()
	}

	// One more reading shows that forwarding has resumed, even if nothing was kept.
	s.publishOneReading()
	s.path.change(func(l *linkShape) { l.down = false })
	s.awaitArrival()

	for seen := int64(0); seen < s.arrived.Load(); time.Sleep(quiet) {
		seen = s.arrived.Load()
	}

	kept := s.arrived.Load() - before - 1
	s.t.Logf("%d of %d acknowledged readings have arrived", kept, acknowledged)
	s.record(s.row.name, 100*float64(kept)/float64(acknowledged))
}
