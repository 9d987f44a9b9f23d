package uplink

import (
	"bufio"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"wayside/scripts/e2e/harness"
)

// An sdCard is an ext4 file system on a simulated SD card of scripts/bench/sdcard.
type sdCard struct {
	t      *testing.T
	dir    string // the mount point
	timing string // the file that suspends and resumes the timing
}

// mountSDCard mounts a new card until owner ends. That must be after all sites have ended, because the mount namespace
// of each broker holds the cards that existed at its start.
func mountSDCard(t, owner *testing.T) *sdCard {
	c := &sdCard{t: t, dir: owner.TempDir()}

	// The card lasts until the command's input is closed, and so does not outlive a test that is killed.
	cmd := exec.Command("../../bench/sdcard", c.dir, "sh", "-c", `echo "$SDCARD_TIMING" && cat`)
	cmd.Env = append(os.Environ(), "SDCARD_UNSHARED=1")
	cmd.Stderr = os.Stderr

	input, err := cmd.StdinPipe()
	harness.Must(t, err)
	output, err := cmd.StdoutPipe()
	harness.Must(t, err)
	harness.Must(t, cmd.Start())

	owner.Cleanup(func() {
		input.Close()
		harness.Must(owner, cmd.Wait())
	})

	line, err := bufio.NewReader(output).ReadString('\n')
	harness.Must(t, err)
	c.timing = strings.TrimSpace(line)

	return c
}

// atFullSpeed calls prepare with the card's timing suspended, and writes back what it has left in the page cache.
func (c *sdCard) atFullSpeed(prepare func()) {
	harness.Must(c.t, os.WriteFile(c.timing, []byte("off"), 0o600))
	prepare()
	harness.Must(c.t, exec.Command("sync", "--file-system", c.dir).Run())
	harness.Must(c.t, os.WriteFile(c.timing, []byte("on"), 0o600))
}

// writtenBytes returns the total that the kernel has written to the card, including the file system's own writes.
func (c *sdCard) writtenBytes() float64 {
	const (
		writtenSectors = 6 // the field's index; see Linux's Documentation/block/stat.rst
		sectorSize     = 512
	)

	stat, err := os.ReadFile("/sys/dev/block/" + deviceNumber(c.t, c.dir) + "/stat")
	harness.Must(c.t, err)

	sectors, err := strconv.ParseFloat(strings.Fields(string(stat))[writtenSectors], 64)
	harness.Must(c.t, err)

	return sectors * sectorSize
}

// fillerTopic is selected by no route, rule or subscriber.
const fillerTopic = "filler"

// ageWayside takes the store past the journal's first turn. Until then, the journal writes zeros ahead of its records.
// It does so again after each start, so the broker must not be restarted afterwards.
func (s *costSite) ageWayside() {
	const (
		size     = 256 << 10
		perRound = 16
		limit    = 1 << 30                // several times the default journal
		pause    = 200 * time.Millisecond // lets the broker trim the filler and recycle segments
	)

	client := s.dial(s.path.device, "filler", false)
	filler := make([]byte, size)

	for sent := 0; !s.journalHasTurned(); sent += perRound * size {
		if sent > limit {
			s.t.Fatalf("the journal still has a new segment file after %d MiB", sent>>20)
		}

		for range perRound {
			rand.Read(filler) // compressed blocks would leave a part of each file unwritten
			harness.Must(s.t, awaitToken(client.Publish(fillerTopic, 1, false, filler)))
		}

		time.Sleep(pause)
	}

	client.Disconnect(100)
	s.useUpCommitBurst()
}

// journalHasTurned reports whether all segment files, including the one that is prepared, have been filled once.
func (s *costSite) journalHasTurned() bool {
	names, err := filepath.Glob(filepath.Join(s.gateway.Config.Dir, "journal-*.seg"))
	harness.Must(s.t, err)

	return len(names) > 1 && !slices.ContainsFunc(names, func(name string) bool { return !isFilled(name) })
}

// isFilled reports whether a preallocated file exists and has been written up to its last MiB.
func isFilled(name string) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()

	size, sizeErr := f.Seek(0, io.SeekEnd)
	written, holeErr := f.Seek(0, unix.SEEK_HOLE)

	return sizeErr == nil && holeErr == nil && size-written < 1<<20
}

// ageMosquitto takes SQLite's write-ahead log to its full size. Until then, each sync also extends that file.
func (s *costSite) ageMosquitto() {
	const (
		fullSize = 1000 * 4096     // SQLite's default wal_autocheckpoint, in bytes
		parts    = 4               // each below Mosquitto's limit for a packet
		flush    = 6 * time.Second // more than the plugin's flush period
	)

	// The plugin stores a retained message, and deletes it when an empty one replaces it.
	client := s.dial(s.path.device, "filler", false)

	for _, size := range []int{fullSize / parts, 0} {
		for i := range parts {
			harness.Must(s.t, awaitToken(client.Publish(fmt.Sprint(fillerTopic, i), 1, true, make([]byte, size))))
		}

		time.Sleep(flush)
	}

	// The filler must not count in the figures for memory. Unlike a stop, a kill leaves the log as it is.
	s.bridge.kill()
	s.startLocalMosquitto()

	log, err := os.Stat(filepath.Join(s.dataParent, "mosquitto.sqlite3-wal"))
	harness.Must(s.t, err)

	if log.Size() < fullSize {
		s.t.Fatalf("the write-ahead log has %d bytes, want at least %d", log.Size(), fullSize)
	}
}

// useUpCommitBurst causes the syncs that storage.commit_delay allows without a delay after a start. A site that needs
// more syncs than the delay allows has none of them left in its steady state. Any other site regains enough of them
// within settleTime.
func (s *costSite) useUpCommitBurst() {
	if s.gateway == nil {
		return
	}

	client := s.dial(s.path.device, "filler", false)
	defer client.Disconnect(100)

	harness.UseUpCommitBurst(s.t, func() { harness.Must(s.t, awaitToken(client.Publish(fillerTopic, 1, false, "0"))) })
}
