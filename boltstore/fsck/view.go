package fsck

import (
	"errors"

	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// Logs implements [edge.StoreView]. The names are sorted.
func (i *Inspection) Logs() (names []edge.TopicName) {
	for _, t := range i.sortedTopics() {
		names = append(names, t.Name)
	}

	return names
}

// Cursors implements [edge.StoreView].
func (i *Inspection) Cursors(log edge.TopicName) (map[string]edge.CursorState, error) {
	t := i.table.Topics[log]
	if t == nil {
		return nil, nil
	}

	state := i.loadTopic(t)

	return state.cursors, state.err
}

// Value implements [edge.StoreView]. It returns ErrNeedsRepair if the main file is unreadable.
func (i *Inspection) Value(key string) ([]byte, error) {
	if i.tree == nil {
		return nil, ErrNeedsRepair
	}

	root := i.tree.RootBucket()
	stored := format.GetValue(root.Bucket(format.BucketCatalog), []byte(key))
	if stored == nil {
		return nil, nil
	}

	return format.ReadCatalogValue(root, []byte(key), stored)
}

// ReadEach implements [edge.StoreView].
func (i *Inspection) ReadEach(
	log edge.TopicName, want func(edge.Position, edge.EntryMetadata) bool, visit func(*edge.Entry),
) error {
	t := i.table.Topics[log]
	if t == nil {
		return nil
	}

	reader := i.loadTopic(t).reader
	var readErr error
	err := reader.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest},
		func(p edge.Position, meta edge.EntryMetadata) bool {
			if !want(p, meta) {
				return true
			}

			var result edge.ReadResult
			result, _, readErr = reader.ReadEntries([]edge.Range{{First: p, Last: p}}, 1, edge.LargeEntry)
			if len(result.Entries) > 0 {
				visit(&result.Entries[0])
			}

			return readErr == nil
		})

	return errors.Join(err, readErr)
}
