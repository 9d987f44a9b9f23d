// Package metrics serves the broker's Prometheus metrics.
//
// Nothing is counted here. For each scrape, a [Collector] returns a snapshot of its component, and the
// tags of the snapshot's fields declare the metrics:
//
//	type Group struct {
//		Name    string `label:"group"`
//		Members int    `metric:"wayside_group_members" help:"Members of the group."`
//	}
//
// The tags are:
//
//   - metric and help give the name and the description. The field is a number, a bool (0 or 1), a
//     time.Duration (in seconds), a slice (its length), or a pointer to one of these (no series if nil).
//   - by names a label that divides the metric. Its values are the indexes of an array, the keys of a map,
//     or the as tags of the fields of a struct. A number with by has an as tag itself.
//   - label marks a string that labels every metric in its struct and below. An empty label is left out.
//   - merge:"max" keeps the largest of the values that have equal labels. Without it, they are added.
//
// Exported structs, pointers and slices without a tag are searched for further metrics.
//
// A metric that Apache Pulsar also has keeps Pulsar's name, labels and type, so that existing dashboards
// work. All others start with wayside_, and are counters if they end in _total.
//
// A scrape loads no topic, and its size is bounded: series per topic and per subscription are
// dropped above a configured count, and no metric has more than 500 series.
package metrics
