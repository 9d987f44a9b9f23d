package schema

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"wayside/edge"
)

// maxSteps limits how many pairs of types are visited while checking one schema. Only crafted input
// reaches it; two ordinary definitions of the maximum size need fewer steps.
const maxSteps = 200_000

var errSteps = errors.New("schema is too complex to compare")

// A Budget limits the total work of a series of comparisons. It is not safe for concurrent use.
type work struct{ steps int }

// NewBudget returns a budget that is enough to check one schema against all versions of a topic.
func newWork() *work { return &work{steps: maxSteps} }

func (w *work) checkAvro(old, next *edge.Schema, strategy edge.SchemaStrategy) error {
	before, err := parseAvro(old.Data)
	if err != nil {
		return checkOldForm(old, next)
	}
	after, err := parseAvro(next.Data)
	switch {
	case err != nil && next.Type == typeJSON:
		return nil // Pulsar accepts the legacy format after the Avro format
	case err != nil:
		return incompatible("%w", err)
	}
	if strategy.Backward() {
		err = w.canRead(after, before)
	}
	if err == nil && strategy.Forward() {
		err = w.canRead(before, after)
	}
	if err != nil {
		return incompatible("Error during schema compatibility check with strategy %s: %w", strategy, err)
	}
	return nil
}

// CanRead returns nil if data written with writer can be read with reader. Otherwise, or if the
// budget runs out, it returns the reason.
func (w *work) canRead(reader, writer *node) error {
	if equalTrees(reader, writer) {
		return nil // even if their aliases conflict
	}
	r := resolution{work: w, seen: map[pair]error{}, types: map[string]string{}, fields: map[string]map[string]string{}}
	r.collect(reader, map[*node]bool{})
	err := r.resolve(reader, writer)
	return cmp.Or(r.badDefault, err)
}

type pair struct{ reader, writer *node }

// resolution is the state of one comparison. The reader's aliases rename the writer's types and
// fields everywhere in the writer's schema.
type resolution struct {
	*work
	seen   map[pair]error               // result per pair of records; nil while in progress, which ends recursion
	types  map[string]string            // reader's type alias -> full name
	fields map[string]map[string]string // reader's record -> field alias -> field name

	// badDefault fails the whole comparison, even if it was found while trying a union
	// branch that was then not chosen: Avro throws an exception there.
	badDefault error
}

// collectAliases records the aliases of the reader's schema.
func (r *resolution) collect(n *node, seen map[*node]bool) {
	if seen[n] {
		return
	}
	seen[n] = true
	for _, alias := range n.aliases {
		r.types[alias] = n.full()
	}
	for i := range n.fields {
		f := &n.fields[i]
		for _, alias := range f.aliases {
			of := r.fields[n.full()]
			if of == nil {
				of = map[string]string{}
				r.fields[n.full()] = of
			}
			of[alias] = f.name
		}
		r.collect(f.of, seen)
	}
	if of := r.fields[n.full()]; of != nil && n.kind == "record" {
		for _, alias := range n.aliases {
			r.fields[alias] = of
		}
	}
	if n.item != nil {
		r.collect(n.item, seen)
	}
	for _, b := range n.branches {
		r.collect(b, seen)
	}
}

// fullName returns the name of a writer's type after applying the reader's aliases.
func (r *resolution) fullName(writer *node) string {
	if name, ok := r.types[writer.full()]; ok {
		return name
	}
	return writer.full()
}

func (r *resolution) resolve(reader, writer *node) error {
	if r.steps--; r.steps < 0 {
		return errSteps
	}
	switch {
	case writer.kind == "union":
		return r.resolveUnion(reader, writer)
	case reader.kind == writer.kind:
		return r.resolveSame(reader, writer)
	case reader.kind == "union":
		branch := r.branch(reader, writer)
		if branch == nil {
			return fmt.Errorf("no branch of the reader's union matches %s", writer.kind)
		}
		return r.resolve(branch, writer)
	case promotes(writer.kind, reader.kind):
		return nil
	}
	return fmt.Errorf("%s cannot be read as %s", writer.kind, reader.kind)
}

// resolveUnion resolves branches by position if both unions have the same shape, and each against
// the whole reader type otherwise.
func (r *resolution) resolveUnion(reader, writer *node) error {
	alike := r.alike(reader, writer, map[pair]bool{})
	for i, branch := range writer.branches {
		to := reader
		if alike {
			to = reader.branches[i]
		}
		if err := r.resolve(to, branch); err != nil {
			return err
		}
	}
	return nil
}

// sameShape reports whether two types have the same structure and short names. Field names and
// namespaces are ignored.
func (r *resolution) alike(reader, writer *node, seen map[pair]bool) bool {
	if reader.kind != writer.kind || reader.name != short(r.fullName(writer)) || reader.size != writer.size ||
		len(reader.fields) != len(writer.fields) || len(reader.branches) != len(writer.branches) ||
		!slices.Equal(reader.symbols, writer.symbols) {
		return false
	}
	p := pair{reader, writer}
	if seen[p] {
		return true
	}
	seen[p] = true
	if r.steps--; r.steps < 0 {
		return false
	}
	for i := range reader.fields {
		if !r.alike(reader.fields[i].of, writer.fields[i].of, seen) {
			return false
		}
	}
	for i := range reader.branches {
		if !r.alike(reader.branches[i], writer.branches[i], seen) {
			return false
		}
	}
	return reader.item == nil || r.alike(reader.item, writer.item, seen)
}

// resolveSame compares types of the same kind. Enum symbols and the precision and scale of decimals
// are ignored.
func (r *resolution) resolveSame(reader, writer *node) error {
	switch reader.kind {
	case "array", "map":
		return r.resolve(reader.item, writer.item)
	case "record":
		return r.resolveRecord(reader, writer)
	case "enum", "fixed":
		if short(r.fullName(writer)) != reader.name {
			return fmt.Errorf("%s %s is named %s in the writer's schema", reader.kind, reader.name, writer.name)
		}
		if reader.size != writer.size {
			return fmt.Errorf("fixed %s has %d bytes, not %d", reader.name, writer.size, reader.size)
		}
	}
	return nil
}

func short(full string) string {
	for i := len(full) - 1; i >= 0; i-- {
		if full[i] == '.' {
			return full[i+1:]
		}
	}
	return full
}

func (r *resolution) resolveRecord(reader, writer *node) error {
	p := pair{reader, writer}
	if err, ok := r.seen[p]; ok {
		return err
	}
	r.seen[p] = nil
	err := r.resolveFields(reader, writer)
	r.seen[p] = err
	return err
}

func (r *resolution) resolveFields(reader, writer *node) error {
	written := make(map[string]*field, len(writer.fields))
	aliases := r.fields[r.fullName(writer)]
	for i := range writer.fields {
		f := &writer.fields[i]
		name := f.name
		if alias, ok := aliases[name]; ok {
			name = alias
		}
		if written[name] != nil {
			return fmt.Errorf("an alias creates a duplicate field %s in record %s", name, reader.name)
		}
		written[name] = f
	}
	for i := range reader.fields {
		f := &reader.fields[i]
		from := written[f.name]
		if from == nil {
			if !f.hasDefault {
				return fmt.Errorf("field %s of record %s is missing and has no default", f.name, reader.name)
			}
			if r.badDefault == nil && !(defaultCheck{work: r.work}).valid(f.of, f.props["default"], 0) {
				r.badDefault = errDefault(reader, f)
			}
			continue
		}
		if err := r.resolve(f.of, from.of); err != nil {
			return fmt.Errorf("field %s: %w", f.name, err)
		}
	}
	return nil
}

// branch returns the branch of the reader's union that reads the writer's type, or nil. In order of
// preference: the same kind and full name; a resolvable record, preferably with the same short
// name; a type that the writer's can be promoted to.
func (r *resolution) branch(union, writer *node) *node {
	var shape *node
	for _, b := range union.branches {
		switch {
		case b.kind != writer.kind:
		case !b.named() || b.full() == r.fullName(writer):
			return b
		case b.kind == "record" && r.resolveRecord(b, writer) == nil:
			if shape == nil || b.name == short(r.fullName(writer)) {
				shape = b
			}
		}
	}
	if shape != nil {
		return shape
	}
	for _, b := range union.branches {
		if promotes(writer.kind, b.kind) {
			return b
		}
	}
	return nil
}

func promotes(from, to string) bool {
	switch to {
	case "long":
		return from == "int"
	case "float":
		return from == "int" || from == "long"
	case "double":
		return from == "int" || from == "long" || from == "float"
	case "bytes":
		return from == "string"
	case "string":
		return from == "bytes"
	}
	return false
}
