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

// maxHostnameLen keeps a long machine name from filling producer names, in bytes.
const maxHostnameLen = 48

// machineKey is where the store keeps on which machine it was started last.
const machineKey = "cmd/machine"

// EdgeID is the name of this device, with what is to be said about it.
type EdgeID struct{ Name, Warning string }

// ResolveEdgeID returns the configured id, or the one that the store has kept since its first start.
// In a new store it puts one: the machine's name, and random digits because a flashed fleet
// shares its machine name. So it does in a copy that is started on another machine, for the
// original may run on. A card that was put into another machine is no copy.
func ResolveEdgeID(values edge.KV, configured string, copied bool, current Machine, name string) (EdgeID, error) {
	stored, err := LoadValue(values, edgeIDKey)
	if err != nil {
		return EdgeID{}, fmt.Errorf("read the edge id: %w", err)
	}
	previous, err := LoadValue(values, machineKey)
	if err != nil {
		return EdgeID{}, fmt.Errorf("read the machine's id: %w", err)
	}
	cloned := copied && current.differs(previous)
	id := EdgeID{Name: configured}
	switch {
	case configured != "" && cloned:
		id.Warning = "data directory is a copy from another machine: if that runs on, give one of the two another edge.id than " + configured
	case configured != "":
	case stored != "" && !cloned:
		id.Name = stored
	default:
		id.Name = newEdgeID(name)
		if stored != "" {
			id.Warning = fmt.Sprintf("data directory is a copy from another machine: this device is %s now; if that is gone, and this one takes its place, set edge.id to %s", id.Name, stored)
		}
		if err := StoreValue(values, edgeIDKey, id.Name); err != nil {
			return EdgeID{}, fmt.Errorf("keep the edge id: %w", err)
		}
	}
	if text := current.encode(); text != previous && current != (Machine{}) {
		if err := StoreValue(values, machineKey, text); err != nil {
			return EdgeID{}, fmt.Errorf("keep the machine's id: %w", err)
		}
	}
	return id, nil
}

// LoadValue is "" where there is none.
func LoadValue(values edge.KV, key string) (stored string, err error) {
	err = values.ScanValues(key, func(found string, value []byte) bool {
		if found == key {
			stored = string(value)
		}
		return false
	})
	return stored, err
}

func StoreValue(values edge.KV, key, value string) error {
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
	if len(name) > maxHostnameLen {
		name = name[:maxHostnameLen]
	}
	if name == "" {
		name = "edge"
	}
	var digits [4]byte
	rand.Read(digits[:]) // never fails, says its documentation
	return name + "-" + hex.EncodeToString(digits[:])
}

func Hostname(log *slog.Logger) string {
	name, err := os.Hostname()
	if err != nil {
		log.Warn("machine has no name", "err", err)
	}
	return name
}

// parseBootID is a number that differs from one start of the machine to the next: half of
// the kernel's random id. It is 0 where the kernel gives none.
func parseBootID(text string) uint64 {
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

func BootID(log *slog.Logger) uint64 {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		log.Warn("machine has no boot id, time stamps cannot be mended later", "err", err)
	}
	return parseBootID(string(text))
}
