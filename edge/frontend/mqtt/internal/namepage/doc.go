// Package namepage lists the MQTT topic names in use, as a list or by level.
//
// [Build] merges the names of the activity tracker with those of the retained messages, which are never evicted and
// survive a restart. There is no node for a level. A query sums up the names with a prefix, and needs memory only for
// its page.
package namepage
