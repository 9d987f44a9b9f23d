// Package plan describes which messages the MQTT routes copy into which queues, and how an edit of the routes changes
// that. It has no locks, goroutines or I/O. Package copier carries out the plans, and the uplink stores them as JSON.
//
// There is one [Plan] for each source and cloud target. It names a normal and a high queue, and lists passes. A pass
// copies the messages of one set of filters. An edit ends the current pass at the end of the source and adds a new one,
// which rereads the stored messages and skips those that an earlier pass selects. So a finished pass is a mark: it says
// which names were copied, and up to which position. An edit of the MQTT mappings also ends the pass; see [Layout].
package plan
