// Package filter validates and matches MQTT topic names and topic filters, as defined in section 4.7
// of the MQTT 3.1.1 and 5.0 standards. Statement numbers refer to MQTT 5.0.
//
// A name consists of levels that are separated by "/". In a filter, the level "+" matches any one
// level, and a final level "#" matches its parent and any number of further levels. A filter that
// starts with a wildcard does not match names that start with "$".
//
// [Match] compares one filter with one name. A [Trie] finds all filters that match a name. Both expect
// validated input, and neither knows shared subscriptions: remove their prefix with [SplitShared].
package filter
