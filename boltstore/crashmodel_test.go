package boltstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"wayside/boltstore/internal/format"
	"wayside/edge"
	"wayside/edge/frontend/mqtt/kvlog"
)

// crashModel is the expected state of the store, built from the child's output over all rounds.
type crashModel struct {
	topics   map[string]*crashTopic
	values   map[string]*stateVersions
	table    map[string]*stateVersions
	used     map[edge.Position]string // content of every position ever used, in any topic
	receipts int
}

// crashTopic is the expected state of a topic.
type crashTopic struct {
	incarnation string
	entries     []edge.Entry // confirmed, or seen after a crash
	trimmed     edge.Position
	cursors     map[string]*stateVersions
	props       *stateVersions
	deleting    bool
}

func newCrashModel() *crashModel {
	return &crashModel{
		topics: map[string]*crashTopic{},
		values: map[string]*stateVersions{},
		table:  map[string]*stateVersions{},
		used:   map[edge.Position]string{},
	}
}

// clone returns a deep copy, because verifying a store updates the model.
func (m *crashModel) clone() *crashModel {
	c := &crashModel{
		topics:   maps.Clone(m.topics),
		values:   cloneVersions(m.values),
		table:    cloneVersions(m.table),
		used:     maps.Clone(m.used),
		receipts: m.receipts,
	}
	for name, ct := range c.topics {
		t := *ct
		t.entries = slices.Clone(ct.entries)
		t.cursors = cloneVersions(ct.cursors)
		t.props = ct.props.clone()
		c.topics[name] = &t
	}

	return c
}

func newCrashTopic(incarnation string) *crashTopic {
	ct := &crashTopic{
		incarnation: incarnation,
		cursors:     map[string]*stateVersions{},
		props:       &stateVersions{[]stateVersion{{deleted: true}}},
	}
	for i, name := range crashCursors {
		ct.cursors[name] = &stateVersions{[]stateVersion{{deleted: i > 0}}}
	}

	return ct
}

// apply updates the model with one line of the child's output. The fields are the operation with an
// optional ":object", topic, incarnation ID, ledger ID, entry ID, index or version, and sequence
// ID.
func (m *crashModel) apply(line string) error {
	var op, name, incarnation string
	var p edge.Position
	var n uint64
	var seq int64
	if _, err := fmt.Sscan(line, &op, &name, &incarnation, &p.Ledger, &p.Entry, &n, &seq); err != nil {
		return fmt.Errorf("line %q: %v", line, err)
	}

	op, object, _ := strings.Cut(op, ":")
	values := m.values
	if name == crashTable {
		values = m.table
	}

	if applyValue(values, op, object, n) {
		return nil
	}

	ct := m.topics[name]
	if ct == nil || (op == "incarnation" && ct.incarnation != incarnation) {
		ct = newCrashTopic(incarnation)
		m.topics[name] = ct
	}

	switch op {
	case "incarnation":
	case "append":
		e := edge.Entry{Position: p, Index: n, Meta: edge.EntryMetadata{SequenceID: seq, Messages: 1}}
		ct.entries = append(ct.entries, e)
		m.receipts++
		return m.use(name, ct, e)
	case "ask":
		ct.cursors[object].request(stateVersion{n: n, at: p})
	case "drop":
		ct.cursors[object].request(stateVersion{n: n, deleted: true})
	case "saved":
		ct.cursors[object].confirm(n)
	case "property":
		ct.props.request(stateVersion{n: n})
	case "property-done":
		ct.props.confirm(n)
	case "trim":
		ct.trimmed = edge.Max(ct.trimmed, p)
	case "delete":
		ct.deleting = true
	case "deleted":
		*ct = crashTopic{cursors: map[string]*stateVersions{}, props: &stateVersions{}}
	default:
		return fmt.Errorf("unknown operation in line %q", line)
	}

	return nil
}

func applyValue(values map[string]*stateVersions, op, key string, n uint64) bool {
	v := values[key]
	if v == nil {
		v = &stateVersions{[]stateVersion{{deleted: true}}}
	}

	switch op {
	case "put":
		v.request(stateVersion{n: n})
	case "unset":
		v.request(stateVersion{n: n, deleted: true})
	case "put-done":
		v.confirm(n)
	default:
		return false
	}

	values[key] = v

	return true
}

// use records the position of e. It returns an error if the position was used for another entry.
func (m *crashModel) use(name string, ct *crashTopic, e edge.Entry) error {
	content := fmt.Sprint(name, " ", ct.incarnation, " ", e.Meta.SequenceID)
	if was, ok := m.used[e.Position]; ok && was != content {
		return fmt.Errorf("position %v was used for both %q and %q", e.Position, was, content)
	}

	m.used[e.Position] = content

	return nil
}

// verify compares s with the model, and updates the model to the state found.
func (m *crashModel) verify(s *Store) error {
	for name, ct := range m.topics {
		if err := m.verifyTopic(s, name, ct); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}

	return errors.Join(m.verifyValues(s), m.verifyTable(s))
}

func (m *crashModel) verifyTable(s *Store) (err error) {
	table, err := kvlog.Open(s, crashTable, kvlog.Options{})
	if err != nil {
		return err
	}

	defer func() { err = errors.Join(err, table.Close(context.Background())) }()

	for key, v := range m.table {
		value, exists, err := table.Get(key)
		if err == nil {
			_, err = v.resolve(crashValueVersion(crashTableOwner(key), value), !exists)
		}

		if err != nil {
			return fmt.Errorf("table key %s: %w", key, err)
		}
	}

	if lost := table.Stats().Lost; lost > 0 {
		return fmt.Errorf("the table has lost %d records", lost)
	}

	return nil
}

func (m *crashModel) verifyTopic(s *Store, name string, ct *crashTopic) error {
	exists := slices.ContainsFunc(s.Summaries(), func(sum edge.TopicSummary) bool { return sum.Name.Local == name })
	if !exists {
		if !ct.deleting && ct.incarnation != "" {
			return fmt.Errorf("the topic is missing")
		}

		m.topics[name] = newCrashTopic("")

		return nil
	}

	log, err := s.OpenLog(crashLogName(name), nil)
	if err != nil {
		return err
	}

	if log.IncarnationID() != ct.incarnation {
		*ct = *newCrashTopic(log.IncarnationID()) // the child was killed before it printed the creation
	}

	ct.deleting = false
	for _, step := range []func(edge.Log, string, *crashTopic) error{
		m.verifyEntries, verifyCursors, verifyProperties, verifySequence,
	} {
		if err := step(log, name, ct); err != nil {
			return err
		}
	}

	return await(log.Close)
}

func (m *crashModel) verifyEntries(log edge.Log, name string, ct *crashTopic) error {
	got, err := collectEntries(log, log.Ledgers().Start())
	if err != nil {
		return err
	}

	at := map[edge.Position]edge.Entry{}
	for i, e := range got {
		if string(e.Data) != crashData(name, e.Meta.SequenceID) {
			return fmt.Errorf("entry %v has the wrong payload", e.Position)
		}

		if !bytes.Equal(e.Meta.Annotation, crashAnnotation(e.Meta.SequenceID)) {
			return fmt.Errorf("entry %v has the wrong annotation", e.Position)
		}

		if i > 0 && (e.Index != got[i-1].Index+1 || e.Meta.SequenceID != got[i-1].Meta.SequenceID+1) {
			return fmt.Errorf("entry %v, index %d, sequence %d follows %v, %d, %d",
				e.Position, e.Index, e.Meta.SequenceID,
				got[i-1].Position, got[i-1].Index, got[i-1].Meta.SequenceID)
		}

		at[e.Position] = e
		if err := m.use(name, ct, e); err != nil {
			return err
		}
	}

	for _, e := range ct.entries {
		g, ok := at[e.Position]
		switch {
		case !ok && e.Position.Less(ct.trimmed) && !log.Ledgers().Start().Less(e.Position):
		case !ok:
			return fmt.Errorf("confirmed entry %v is missing", e.Position)
		case g.Index != e.Index || g.Meta.SequenceID != e.Meta.SequenceID:
			return fmt.Errorf("entry %v changed", e.Position)
		}
	}

	ct.entries = got

	return nil
}

// verifyCursors verifies that each cursor equals its last confirmed state or a state requested
// later.
func verifyCursors(log edge.Log, name string, ct *crashTopic) error {
	states, err := log.Cursors()
	if err != nil {
		return err
	}

	for cursor, v := range ct.cursors {
		state, exists := states[cursor]
		sv, err := v.resolve(crashVersion(&state), !exists)
		if err != nil {
			return fmt.Errorf("cursor %s: %w", cursor, err)
		}

		if sv.deleted {
			continue
		}

		if sv.n == 0 {
			sv.at = edge.Position{Ledger: state.MarkDelete.Ledger, Entry: -1} // the topic's start or trim position
			if floor := log.(*topicLog).CurrentView().LastTrimmed; floor != (edge.Position{}) {
				sv.at = floor
			}
		}

		want := crashState(name+" "+cursor, sv).AdvancedTo(log.(*topicLog).CurrentView().LastTrimmed)
		if !sameState(state, want) {
			return fmt.Errorf("cursor %s, version %d: got %v, want %v", cursor, sv.n, state, want)
		}
	}

	return nil
}

func verifyProperties(log edge.Log, name string, ct *crashTopic) error {
	value, err := log.Properties()
	if err != nil {
		return err
	}

	if _, err := ct.props.resolve(crashValueVersion(name, value), value == nil); err != nil {
		return fmt.Errorf("properties: %w", err)
	}

	return nil
}

func verifySequence(log edge.Log, _ string, ct *crashTopic) error {
	sequences, err := log.Sequences()
	if err != nil {
		return err
	}

	if n := len(ct.entries); n > 0 && sequences["p"].Highest != ct.entries[n-1].Meta.SequenceID {
		return fmt.Errorf("producer sequence ID %d does not match the last entry %+v",
			sequences["p"].Highest, ct.entries[n-1].Meta)
	}

	return nil
}

func (m *crashModel) verifyValues(s *Store) error {
	found := map[string][]byte{}
	err := s.ScanValues("", func(key string, value []byte) bool {
		found[key] = value
		return true
	})
	if err != nil {
		return err
	}

	for key, v := range m.values {
		value, exists := found[key]
		if _, err := v.resolve(crashValueVersion(key, value), !exists); err != nil {
			return fmt.Errorf("value %s: %w", key, err)
		}
	}

	return nil
}

// verifyAppends appends to every topic and to a new one, and verifies that no position is reused.
func (m *crashModel) verifyAppends(s *Store) error {
	for _, name := range append(slices.Sorted(maps.Keys(m.topics)), "fresh") {
		log, err := s.OpenLog(crashLogName(name), crashCursors[:1])
		if err != nil {
			return err
		}

		ct := m.topics[name]
		if ct == nil || ct.incarnation != log.IncarnationID() {
			ct = newCrashTopic(log.IncarnationID())
			m.topics[name] = ct
		}

		seq := int64(0)
		if n := len(ct.entries); n > 0 {
			seq = ct.entries[n-1].Meta.SequenceID + 1
		} else if states, err := log.Sequences(); err != nil {
			return err
		} else if state, ok := states["p"]; ok {
			seq = state.Highest + 1
		}

		e, err := appendCrash(log, name, seq)
		if err != nil {
			return err
		}

		if was, ok := m.used[e.Position]; ok {
			return fmt.Errorf("%s: position %v was already used for %q", name, e.Position, was)
		}

		ct.entries = append(ct.entries, e)
		if err := await(log.Close); err != nil {
			return err
		}
	}

	return nil
}

func appendCrash(log edge.Log, name string, seq int64) (edge.Entry, error) {
	type outcome struct {
		e   edge.Entry
		err error
	}
	done := make(chan outcome, 1)
	log.Append(crashMessage(name, seq), func(e edge.Entry, err error) { done <- outcome{e, err} })
	o := <-done

	return o.e, o.err
}

func crashMessage(name string, seq int64) edge.Message {
	return edge.Message{
		Meta: edge.EntryMetadata{
			Producer:          "p",
			SequenceID:        seq,
			HighestSequenceID: seq,
			Messages:          1,
			Annotation:        crashAnnotation(seq),
		},
		Data:      []byte(crashData(name, seq)),
		Sequenced: true,
		Linger:    time.Duration(seq%3) * 200 * time.Microsecond,
	}
}

// crashAnnotation returns the annotation of entry seq. Every other entry has none.
func crashAnnotation(seq int64) []byte { return bytes.Repeat([]byte{byte(seq)}, int(seq%2*seq%256)) }

// collectEntries reads all entries starting at next. It returns an error if any are lost.
func collectEntries(log edge.Log, next edge.Position) (all []edge.Entry, err error) {
	for {
		res, err := log.Read([]edge.Range{{First: next, Last: edge.Latest}}, 500, 1<<20)
		if err != nil {
			return nil, err
		}

		if len(res.Lost) > 0 {
			return nil, fmt.Errorf("lost %v", res.Lost)
		}

		if len(res.Entries) == 0 {
			return all, nil
		}

		all = append(all, res.Entries...)
		next = all[len(all)-1].Position.Next()
	}
}

// stateVersion is one version of a cursor, of a topic's properties or of a catalog value. The
// number n determines the content and increases across child processes.
type stateVersion struct {
	n       uint64
	at      edge.Position // mark-delete position, for a cursor
	deleted bool
}

// stateVersions holds the versions of one object that are valid after a crash: the last confirmed
// one and all requested since.
type stateVersions struct{ valid []stateVersion }

func (v *stateVersions) request(sv stateVersion) { v.valid = append(v.valid, sv) }

// confirm records that version n or a later one is durable.
func (v *stateVersions) confirm(n uint64) {
	i := slices.IndexFunc(v.valid, func(sv stateVersion) bool { return sv.n == n })
	v.valid = v.valid[max(i, 0):]
}

// resolve makes the version found after a crash the only valid one. It returns an error if that
// version was not valid.
func (v *stateVersions) resolve(n uint64, deleted bool) (stateVersion, error) {
	for _, sv := range v.valid {
		if sv.deleted == deleted && (deleted || sv.n == n) {
			v.valid = []stateVersion{sv}
			return sv, nil
		}
	}

	return stateVersion{}, fmt.Errorf("got version %d (deleted: %t), want one of %v", n, deleted, v.valid)
}

func (v *stateVersions) clone() *stateVersions { return &stateVersions{slices.Clone(v.valid)} }

func cloneVersions(all map[string]*stateVersions) map[string]*stateVersions {
	all = maps.Clone(all)
	for k, v := range all {
		all[k] = v.clone()
	}

	return all
}

// crashCursors are the child's cursors. The first is created with the topic.
var crashCursors = []string{"c", "d"}

// crashState returns the cursor state for version sv. One in 40 is large enough to be split into
// pages.
func crashState(owner string, sv stateVersion) edge.CursorState {
	s := edge.CursorState{MarkDelete: sv.at}
	if sv.n == 0 {
		return s // initial state
	}

	s.Properties = map[string]string{"of": owner, "v": strconv.FormatUint(sv.n, 10)}
	r := rand.New(rand.NewPCG(sv.n, 1))
	ranges := r.IntN(6)
	if r.IntN(40) == 0 {
		ranges = 1500
	}

	at := sv.at.Entry
	for range ranges {
		at += 2 + r.Int64N(9)
		s.IndividuallyAcked = append(s.IndividuallyAcked, edge.EntryRange{
			Ledger: sv.at.Ledger,
			First:  at,
			Last:   at + r.Int64N(3),
		})
		at = s.IndividuallyAcked[len(s.IndividuallyAcked)-1].Last
	}

	for range r.IntN(4) {
		at += 2
		s.Delivered = append(s.Delivered, edge.EntryRange{Ledger: sv.at.Ledger, First: at, Last: at})
		p := edge.Position{Ledger: sv.at.Ledger, Entry: at}
		s.AckSets = append(s.AckSets, edge.BatchAckSet{Position: p, Words: []uint64{r.Uint64() | 1}})
		s.RedeliveryCounts = append(s.RedeliveryCounts, edge.RedeliveryCount{Position: p, Count: 1 + r.Uint32N(5)})
	}

	return s
}

func sameState(a, b edge.CursorState) bool {
	return a.MarkDelete == b.MarkDelete && maps.Equal(a.Properties, b.Properties) &&
		slices.Equal(a.IndividuallyAcked, b.IndividuallyAcked) &&
		slices.Equal(a.RedeliveryCounts, b.RedeliveryCounts) &&
		slices.Equal(a.Delivered, b.Delivered) &&
		slices.EqualFunc(a.AckSets, b.AckSets, func(x, y edge.BatchAckSet) bool {
			return x.Position == y.Position && slices.Equal(x.Words, y.Words)
		})
}

// crashVersion returns the version number of a cursor state.
func crashVersion(s *edge.CursorState) uint64 {
	n, _ := strconv.ParseUint(s.Properties["v"], 10, 64)
	return n
}

// crashValue returns version n of a catalog value or of a topic's properties. Some are too large to
// be stored inline.
func crashValue(owner string, n uint64) []byte {
	return fmt.Appendf(nil, "%s %d %*s", owner, n, int(n%5)*format.MaxInlineValue/2, "")
}

// crashValueVersion returns the version number of value, or 0 if it is not a valid value of owner.
func crashValueVersion(owner string, value []byte) uint64 {
	rest, ok := strings.CutPrefix(string(value), owner+" ")
	digits, _, _ := strings.Cut(rest, " ")
	n, err := strconv.ParseUint(digits, 10, 64)
	if !ok || err != nil || string(crashValue(owner, n)) != string(value) {
		return 0
	}

	return n
}
