package salvage

import (
	"bytes"
	"cmp"
	"reflect"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/edge"
)

// FoundTopic is the newest metadata of a topic that any page of a corrupt file holds. It may be outdated,
// and the topic may have been deleted.
type FoundTopic struct {
	Number uint64
	Meta   format.TopicMeta
	Marks  []format.CursorMark // the cursors next to a copy of Meta
}

// FindTopics searches all pages of a corrupt file, free ones included, for the metadata of topics.
func FindTopics(bf *boltfile.File) map[edge.TopicName]*FoundTopic {
	found := map[edge.TopicName]*FoundTopic{}
	search := func(b *boltfile.Bucket) {
		for c := b.Seek(nil); c.Valid(); c.Next() {
			n, isRecord := format.ParseNumberKey(c.Key())
			isCopy := bytes.Equal(c.Key(), format.KeyTopicMeta)
			if c.IsBucket() || (!isRecord && !isCopy) {
				continue
			}

			v, _ := c.Value(boltfile.MaxValueSize)
			if isCopy {
				n = format.TopicOfKeyed(c.Key(), v)
				v = format.UnkeyCRC(n, c.Key(), v)
			}

			name, meta, err := format.DecodeTopicMeta(v)
			old := found[name]
			outdated := old != nil && compareAge(&meta, &old.Meta) < 0
			if err != nil || n == 0 || outdated {
				continue
			}

			if old == nil || !reflect.DeepEqual(old.Meta, meta) {
				found[name] = &FoundTopic{Number: n, Meta: meta}
			}

			if t := found[name]; isCopy && t.Marks == nil {
				_ = format.EachCursor(b, n, func(name string, s edge.CursorState, err error) { // best effort
					if err == nil {
						t.Marks = append(t.Marks, format.CursorMark{Name: name, MarkDelete: s.MarkDelete})
					}
				})
			}
		}
	}

	for leaf := range bf.Leaves() {
		search(leaf)
		search(leaf.Bucket(format.BucketTopicMeta)) // it is inline in the root page if there are few topics
	}

	return found
}

// compareAge orders two versions of a topic's metadata by the values that only grow.
func compareAge(a, b *format.TopicMeta) int {
	return cmp.Or(a.Open.Info.End().Compare(b.Open.Info.End()), a.FlushedTo.Compare(b.FlushedTo),
		a.LastTrimmed.Compare(b.LastTrimmed), a.Slowest.Compare(b.Slowest))
}
