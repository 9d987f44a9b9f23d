// Package nametree lists the MQTT topic names in use, with their last values and rates.
//
// A [Tracker] sees every routed message, stored or not. It keeps a record for each name within a
// limit in bytes, and evicts the least recently used name at that limit. Nothing is saved to disk.
// [Tracker.Page] adds the names of retained messages from their own table, so those take no memory
// here, are never evicted and survive a restart.
//
// There is no node for a level. A query sums up the names with a prefix, and needs memory only for its page.
//
// Package activity answers another question: which keys of a topic have fallen silent. It sees only stored
// messages, samples them under load, and keeps regular keys instead of recent ones.
package nametree
