package kvlog

import (
	"bytes"

	"wayside/edge"
)

// ReadStored returns the values of a table in a stopped store, for the keys that want accepts. It blocks while it reads
// the table's whole log, and skips damaged records.
func ReadStored(store edge.StoreView, name string, want func(key string) bool) (map[string][]byte, error) {
	values := map[string][]byte{}
	all := func(edge.Position, edge.EntryMetadata) bool { return true }

	err := store.ReadEach(edge.TableLogName(name), all, func(e *edge.Entry) {
		switch key, value, ok := record(e.Data).parse(); {
		case !ok || !want(string(key)):
		case record(e.Data).isTombstone():
			delete(values, string(key))
		default:
			values[string(key)] = bytes.Clone(value)
		}
	})

	return values, err
}
