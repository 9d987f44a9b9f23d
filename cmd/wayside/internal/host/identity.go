package host

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"wayside/edge"
)

// edgeIDKey is the store key of the generated edge ID.
const edgeIDKey = "cmd/edge-id"

// maxHostnameLen bounds the host name part of a generated ID, in bytes, to keep producer names
// short.
const maxHostnameLen = 48

// machineKey is the store key of the machine on which the store was last opened.
const machineKey = "cmd/machine"

// EdgeID is the name of this gateway, with an optional warning for the operator.
type EdgeID struct{ Name, Warning string }

// ResolveEdgeID returns the configured ID, or else the stored one. For a new store it generates and
// saves an ID from the host name and random digits, because gateways flashed from one image share a
// host name. It also generates one if the store is a copy and the machine differs, because the
// original may still be running. A storage card that was moved to another machine is not a copy.
func ResolveEdgeID(values edge.KV, configured string, copied bool, current Machine, hostname string) (EdgeID, error) {
	stored, err := LoadValue(values, edgeIDKey)
	if err != nil {
		return EdgeID{}, fmt.Errorf("read edge ID: %w", err)
	}

	previous, err := LoadValue(values, machineKey)
	if err != nil {
		return EdgeID{}, fmt.Errorf("read machine ID: %w", err)
	}

	cloned := copied && current.differs(previous)
	id := EdgeID{Name: configured}
	switch {
	case configured != "" && cloned:
		id.Warning = "data directory is a copy from another machine; if the original is still running, only one of them may use edge.id " +
			configured
	case configured != "":
	case stored != "" && !cloned:
		id.Name = stored
	default:
		id.Name = newEdgeID(hostname)
		if stored != "" {
			id.Warning = fmt.Sprintf("data directory is a copy from another machine, so the edge ID is now %s; "+
				"if this gateway replaces the original, set edge.id to %s", id.Name, stored)
		}

		if err := StoreValue(values, edgeIDKey, id.Name); err != nil {
			return EdgeID{}, fmt.Errorf("save edge ID: %w", err)
		}
	}

	if text := current.encode(); text != previous && current != (Machine{}) {
		if err := StoreValue(values, machineKey, text); err != nil {
			return EdgeID{}, fmt.Errorf("save machine ID: %w", err)
		}
	}

	return id, nil
}

// GeneratedEdgeID returns the ID that [ResolveEdgeID] has generated for a store, or "" if there is none.
func GeneratedEdgeID(values edge.KV) (string, error) { return LoadValue(values, edgeIDKey) }

// LoadValue returns the value of key, or "" if it is not set.
func LoadValue(values edge.KV, key string) (string, error) {
	value, err := edge.GetValue(values, key)
	return string(value), err
}

// StoreValue sets key and waits for the commit.
func StoreValue(values edge.KV, key, value string) error {
	done := make(chan error, 1)
	values.PutValue(key, []byte(value), func(err error) { done <- err })
	return <-done
}

func newEdgeID(hostname string) string {
	sanitize := func(r rune) rune {
		if edge.ValidPart(string(r)) {
			return r
		}

		return '-'
	}
	name := strings.Map(sanitize, hostname)
	name = cmp.Or(name[:min(len(name), maxHostnameLen)], "edge")
	var digits [4]byte
	rand.Read(digits[:]) // documented never to fail

	return name + "-" + hex.EncodeToString(digits[:])
}

// Hostname returns the host name. On failure it logs a warning and returns "".
func Hostname(log *slog.Logger) string {
	name, err := os.Hostname()
	if err != nil {
		log.Warn("failed to read the host name", "err", err)
	}

	return name
}

// parseBootID returns the first 64 bits of the kernel's random boot ID, or 0 if text is invalid.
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

// BootID returns a number that changes with every boot, or 0 if it is unknown.
func BootID(log *slog.Logger) uint64 {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		log.Warn("failed to read the boot ID; timestamps cannot be corrected after a clock step", "err", err)
	}

	return parseBootID(string(text))
}
