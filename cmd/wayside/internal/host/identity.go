package host

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"wayside/edge"
)

// edgeIDKey is where the store keeps the edge id that was made at its first start.
const edgeIDKey = "cmd/edge-id"

// maxMachineName keeps a long machine name from filling producer names, in bytes.
const maxMachineName = 48

// machineKey is where the store keeps on which machine it was started last.
const machineKey = "cmd/machine"

// edgeID is the name of this device, with what is to be said about it.
type edgeID struct{ Name, Warning string }

// Identify returns the configured id, or the one that the store has kept since its first start.
// In a new store it puts one: the machine's name, and random digits because a flashed fleet
// shares its machine name. So it does in a copy that is started on another machine, for the
// original may run on. A card that was put into another machine is no copy.
func Identify(values edge.KV, configured string, copied bool, here machine, name string) (edgeID, error) {
	kept, err := KeptValue(values, edgeIDKey)
	if err != nil {
		return edgeID{}, fmt.Errorf("read the edge id: %w", err)
	}
	there, err := KeptValue(values, machineKey)
	if err != nil {
		return edgeID{}, fmt.Errorf("read the machine's id: %w", err)
	}
	cloned := copied && here.differs(there)
	id := edgeID{Name: configured}
	switch {
	case configured != "" && cloned:
		id.Warning = "data directory is a copy from another machine: if that runs on, give one of the two another edge.id than " + configured
	case configured != "":
	case kept != "" && !cloned:
		id.Name = kept
	default:
		id.Name = newEdgeID(name)
		if kept != "" {
			id.Warning = fmt.Sprintf("data directory is a copy from another machine: this device is %s now; if that is gone, and this one takes its place, set edge.id to %s", id.Name, kept)
		}
		if err := KeepValue(values, edgeIDKey, id.Name); err != nil {
			return edgeID{}, fmt.Errorf("keep the edge id: %w", err)
		}
	}
	if text := here.text(); text != there && here != (machine{}) {
		if err := KeepValue(values, machineKey, text); err != nil {
			return edgeID{}, fmt.Errorf("keep the machine's id: %w", err)
		}
	}
	return id, nil
}

// KeptValue is "" where there is none.
func KeptValue(values edge.KV, key string) (kept string, err error) {
	err = values.ScanValues(key, func(found string, value []byte) bool {
		if found == key {
			kept = string(value)
		}
		return false
	})
	return kept, err
}

func KeepValue(values edge.KV, key, value string) error {
	done := make(chan error, 1)
	values.PutValue(key, []byte(value), func(err error) { done <- err })
	return <-done
}

func newEdgeID(machine string) string {
	fitting := func(r rune) rune {
		if edge.ValidPart(string(r)) {
			return r
		}
		return '-'
	}
	name := strings.Map(fitting, machine)
	if len(name) > maxMachineName {
		name = name[:maxMachineName]
	}
	if name == "" {
		name = "edge"
	}
	var digits [4]byte
	rand.Read(digits[:]) // never fails, says its documentation
	return name + "-" + hex.EncodeToString(digits[:])
}

func MachineName(log *slog.Logger) string {
	name, err := os.Hostname()
	if err != nil {
		log.Warn("machine has no name", "err", err)
	}
	return name
}

// bootID is a number that differs from one start of the machine to the next: half of
// the kernel's random id. It is 0 where the kernel gives none.
func bootID(text string) uint64 {
	digits := strings.ReplaceAll(strings.TrimSpace(text), "-", "")
	if len(digits) < 16 {
		return 0
	}
	n, err := strconv.ParseUint(digits[:16], 16, 64)
	if err != nil {
		return 0
	}
	return n
}

func ReadBootID(log *slog.Logger) uint64 {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		log.Warn("machine has no boot id, time stamps cannot be mended later", "err", err)
	}
	return bootID(string(text))
}
