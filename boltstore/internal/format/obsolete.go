package format

import (
	"bytes"
	"fmt"
)

// State of formats 4 to 6. Development builds converted such directories to format 7, and kept this state in them.
const (
	routeTopicsKey  = "cmd/mqtt-parts" // the catalog key that listed a separate topic for each mqtt route
	sendPlanVersion = 3                // the first byte in the attachment of an uplink cursor
)

// CheckObsolete returns ErrFormat if the main file with the given root holds state of formats 4 to 6, whose messages
// this build would not deliver correctly. It ignores corrupt values, which recovery reports.
func CheckObsolete[B BucketReader[B]](root B) error {
	found := ""
	if GetValue(root.Bucket(BucketCatalog), []byte(routeTopicsKey)) != nil {
		found = "the topics of mqtt routes"
	}

	_ = ForEach(root.Bucket(BucketTopicMeta), func(key, value []byte) {
		name, _, _ := DecodeTopicMeta(value)
		if id, ok := name.QueueID("mqtt"); ok && id != "messages" && id != "cursors" {
			found = "the queue of an MQTT session"
		}

		number, _ := ParseNumberKey(key)
		topic := LookupBucket(root, BucketTopics, key)
		_ = ForEach(LookupBucket(topic, BucketCursors), func(cursor, _ []byte) {
			if !bytes.HasPrefix(cursor, []byte("wayside.uplink.")) {
				return
			}

			state, _ := readCursor(topic, number, cursor)
			if bytes.HasPrefix(state.Attachment, []byte{sendPlanVersion}) {
				found = "the position of a route"
			}
		})
	})

	if found == "" {
		return nil
	}

	return fmt.Errorf("%w: found %s in format 6 or older", ErrFormat, found)
}
