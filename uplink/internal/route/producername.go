package route

import (
	"crypto/sha256"
	"encoding/base64"
	"strconv"
	"strings"

	"wayside/edge"
)

// maxProducerName is the length in bytes above which a name is hashed. Every unbatched message
// carries the name over the link.
const maxProducerName = 64

// ProducerName returns the cloud producer name for one sender of a topic, such as a cursor and a run.
// It contains everything that could make equal sequence IDs mean different messages. Changing its format
// defeats deduplication across an upgrade.
func ProducerName(edgeID, topic, incarnation, sender string, generation uint64) string {
	rest := topic + ":" + incarnation + ":" + sender + "." + strconv.FormatUint(generation, 10)
	if name := edgeID + ":" + rest; len(name) <= maxProducerName {
		return name
	}

	sum := sha256.Sum256([]byte(edgeID + ":" + rest))

	return shortEdgeID(edgeID) + ":" + base64.RawURLEncoding.EncodeToString(sum[:nameHashSize])
}

// nameHashSize is the size in bytes of the hash in a shortened producer name.
const nameHashSize = 20

// shortEdgeID returns at most maxProducerName/2 bytes that depend on the whole gateway ID.
func shortEdgeID(edgeID string) string {
	if len(edgeID) <= maxProducerName/2 {
		return edgeID
	}

	sum := sha256.Sum256([]byte(edgeID))

	return strings.ToValidUTF8(edgeID[:15], "") + "~" + base64.RawURLEncoding.EncodeToString(sum[:12])
}

// IsOwnProducer reports whether ProducerName generates name for this gateway.
func IsOwnProducer(edgeID, name string) bool {
	if topic, ok := strings.CutPrefix(name, edgeID+":"); ok &&
		(strings.HasPrefix(topic, edge.Persistent+"://") || strings.HasPrefix(topic, "route://")) {
		return true
	}

	rest, ok := strings.CutPrefix(name, shortEdgeID(edgeID)+":")
	if !ok {
		return false
	}

	hash, err := base64.RawURLEncoding.DecodeString(rest)

	return err == nil && len(hash) == nameHashSize
}
