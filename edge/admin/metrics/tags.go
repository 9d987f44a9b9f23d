package metrics

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Family describes a metric.
type Family struct {
	Name, Help string
	Labels     []string // Labels omits cluster, which every metric has.
}

// Counter reports whether f is a counter and not a gauge. Pulsar declares its totals as gauges.
func (f Family) Counter() bool {
	return strings.HasSuffix(f.Name, "_total") && !strings.HasPrefix(f.Name, "pulsar_")
}

// Families describes the metrics that the type of snapshot declares. A zero value or a nil pointer will do.
func Families(snapshot any) []Family { return newLayout(reflect.TypeOf(snapshot)).families(nil) }

// layout holds the fields of a struct type that matter to a scrape.
type layout struct {
	labels, metrics, nested []field
}

// field is a struct field with its tags.
type field struct {
	index              int
	name, help, by, as string // For a label, name is that of the label.
	useMax             bool
	layout             *layout // layout is set for nested fields.
}

// newLayout reads the tags of t, which is a struct or leads to one through pointers and slices. The types
// in outer contain t; they end the search in a recursive type.
func newLayout(t reflect.Type, outer ...reflect.Type) *layout {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}

	l := &layout{}
	if t.Kind() != reflect.Struct || slices.Contains(outer, t) {
		return l
	}

	for i := range t.NumField() {
		f := t.Field(i)
		tag := f.Tag.Get
		switch {
		case tag("label") != "":
			l.labels = append(l.labels, field{index: i, name: tag("label")})
		case tag("metric") != "":
			l.metrics = append(l.metrics, field{
				index:  i,
				name:   tag("metric"),
				help:   tag("help"),
				by:     tag("by"),
				as:     tag("as"),
				useMax: tag("merge") == "max",
			})
		case f.IsExported():
			if nested := newLayout(f.Type, append(outer, t)...); len(nested.metrics)+len(nested.nested) > 0 {
				l.nested = append(l.nested, field{index: i, layout: nested})
			}
		}
	}

	return l
}

func (l *layout) families(labels []string) (all []Family) {
	for _, f := range l.labels {
		labels = append(slices.Clip(labels), f.name)
	}

	for _, f := range l.metrics {
		family := Family{Name: f.name, Help: f.help, Labels: labels}
		if f.by != "" {
			family.Labels = append(slices.Clip(labels), f.by)
		}

		if !slices.ContainsFunc(all, func(other Family) bool { return other.Name == f.name }) {
			all = append(all, family)
		}
	}

	for _, f := range l.nested {
		all = append(all, f.layout.families(labels)...)
	}

	return all
}

// collect reports the metrics in v, which has the layout l.
func (l *layout) collect(out *scrape, v reflect.Value, labels labelSet) {
	switch {
	case v.Kind() == reflect.Pointer && !v.IsNil():
		l.collect(out, v.Elem(), labels)
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			l.collect(out, v.Index(i), labels)
		}
	case v.Kind() == reflect.Struct:
		for _, f := range l.labels {
			labels = labels.plus(f.name, v.Field(f.index).String())
		}

		for i := range l.metrics {
			f := &l.metrics[i]
			f.collect(out, v.Field(f.index), labels.plus(f.by, f.as))
		}

		for _, f := range l.nested {
			f.layout.collect(out, v.Field(f.index), labels)
		}
	}
}

// collect reports the series of one metric. It panics if v has an unsupported type.
func (f *field) collect(out *scrape, v reflect.Value, labels labelSet) {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer:
		if !v.IsNil() {
			f.collect(out, v.Elem(), labels)
		}
	case kind == reflect.Array:
		for i := range v.Len() {
			f.collect(out, v.Index(i), labels.plus(f.by, strconv.Itoa(i)))
		}
	case kind == reflect.Map:
		for entry := v.MapRange(); entry.Next(); {
			f.collect(out, entry.Value(), labels.plus(f.by, entry.Key().String()))
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			member := v.Type().Field(i)
			f.collect(out, v.Field(i), labels.plus(f.by, cmp.Or(member.Tag.Get("as"), member.Name)))
		}
	default:
		out.put(f, labels, number(v))
	}
}

func number(v reflect.Value) float64 {
	switch {
	case v.Type() == reflect.TypeFor[time.Duration]():
		return time.Duration(v.Int()).Seconds()
	case v.CanInt():
		return float64(v.Int())
	case v.CanUint():
		return float64(v.Uint())
	case v.CanFloat():
		return v.Float()
	case v.Kind() == reflect.Slice:
		return float64(v.Len())
	case v.Bool():
		return 1
	}

	return 0
}
