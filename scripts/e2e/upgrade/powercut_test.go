package upgrade

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"wayside/boltstore/disktest"
	"wayside/scripts/e2e/harness"
)

// cutsPerArchive is the number of power cuts that are simulated in each first start.
const cutsPerArchive = 6

// The first start on an earlier build's directory runs under strace, while the cloud is unreachable. Power cuts are
// simulated right after random writes of the recording, and each must leave a directory that passes all checks.
func TestBuiltPowerCutDuringTheFirstStart(t *testing.T) {
	for _, archive := range archives(t) {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			t.Parallel()
			disk, events := recordFirstStart(t, archive)
			rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
			next := 0
			for _, cut := range cutPoints(rng, events) {
				for ; next < cut; next++ {
					disk.Apply(events[next])
				}

				t.Run(fmt.Sprintf("event %d of %d", cut, len(events)), func(t *testing.T) {
					s := extractSite(t, archive)
					harness.Must(t, os.RemoveAll(s.gatewayDir()))
					harness.Must(t, os.Mkdir(s.gatewayDir(), 0o750))
					harness.Must(t, disk.Cut(rng, s.gatewayDir()))
					s.eraseFingerprint()
					s.start(allTopics)
					s.verify()
				})
			}
		})
	}
}

// recordFirstStart returns a disk with the archive's gateway directory, and the writes of a start and a stop on it.
func recordFirstStart(t *testing.T, archive string) (*disktest.Disk, []disktest.Event) {
	s := extractSite(t, archive)
	disk := disktest.NewDisk()
	s.eraseFingerprint()

	for name, data := range readFiles(t, s.gatewayDir()) {
		for _, kind := range []disktest.Kind{disktest.Create, disktest.Write, disktest.Sync, disktest.SyncDir} {
			disk.Apply(disktest.Event{Kind: kind, Name: name, Data: []byte(data)})
		}
	}

	log := filepath.Join(t.TempDir(), "strace")
	s.startGateway(disktest.Strace(log), harness.FreeAddr(), allTopics)
	s.gateway.Stop()
	events, err := disktest.Parse(s.gatewayDir(), log)
	harness.Must(t, err)

	return disk, events
}

// cutPoints returns sorted event indexes that each follow a write. The first write of the ID file, which records the
// new format, is always among them.
func cutPoints(rng *rand.Rand, events []disktest.Event) (cuts []int) {
	for i, ev := range events {
		if ev.Kind == disktest.Write {
			cuts = append(cuts, i+1)
		}
	}

	rng.Shuffle(len(cuts), func(i, j int) { cuts[i], cuts[j] = cuts[j], cuts[i] })
	cuts = cuts[:min(len(cuts), cutsPerArchive-1)]
	i := slices.IndexFunc(events, func(ev disktest.Event) bool {
		return ev.Kind == disktest.Write && ev.Name == idFile
	})
	if i >= 0 {
		cuts = append(cuts, i+1)
	}

	slices.Sort(cuts)

	return cuts
}
