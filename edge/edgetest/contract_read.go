package edgetest

import (
	"reflect"
	"testing"

	"wayside/edge"
)

func (f *fixture) read(l edge.Log, maxEntries, maxBytes int, want ...edge.Range) edge.ReadResult {
	f.Helper()
	result, err := l.Read(want, maxEntries, maxBytes)
	f.check(err)
	return result
}

func positions(entries []edge.Entry) (list []edge.Position) {
	for _, e := range entries {
		list = append(list, e.Position)
	}

	return list
}

func between(p, q edge.Position) edge.Range { return edge.Range{First: p, Last: q} }

func testRead(t *testing.T, f *fixture) {
	l := f.open("read")
	e := f.fill(l, 0, 20)
	f.do(l.Roll)
	e = append(e, f.fill(l, 20, 20)...)
	f.do(l.Roll)
	e = append(e, f.fill(l, 40, 5)...)
	at := func(i int) edge.Position { return e[i].Position }
	for _, c := range []struct {
		name string
		want []edge.Range
		ids  []int
	}{
		{"one", []edge.Range{between(at(3), at(3))}, []int{3}},
		{
			"ranges in the order given",
			[]edge.Range{between(at(30), at(31)), between(at(2), at(3))},
			[]int{30, 31, 2, 3},
		},
		{"across ledgers", []edge.Range{between(at(18), at(21))}, []int{18, 19, 20, 21}},
		{"across two rollovers", []edge.Range{between(at(39), edge.Latest)}, []int{39, 40, 41, 42, 43, 44}},
		{"from earliest", []edge.Range{between(edge.Earliest, at(1))}, []int{0, 1}},
		{"beyond the end", []edge.Range{between(at(44).Next(), edge.Latest)}, nil},
		{
			"from beyond a ledger's end",
			[]edge.Range{between(edge.Position{Ledger: at(19).Ledger, Entry: 500}, at(20))},
			[]int{20},
		},
		{"empty", []edge.Range{between(at(5), at(4))}, nil},
		{"none", nil, nil},
		{"twice", []edge.Range{between(at(7), at(7)), between(at(7), at(7))}, []int{7, 7}},
	} {
		result := f.read(l, 100, 1<<20, c.want...)
		var want []edge.Entry
		for _, i := range c.ids {
			want = append(want, e[i])
		}

		if !reflect.DeepEqual(result.Entries, want) || len(result.Lost) > 0 {
			t.Errorf("%s: read %v, lost %v, want %v", c.name, positions(result.Entries), result.Lost, positions(want))
		}
	}
}

func testReadBounds(t *testing.T, f *fixture) {
	l := f.open("bounds")
	e := f.fill(l, 0, 30)
	if got := f.read(l, 7, 1<<20, all).Entries; len(got) != 7 {
		t.Errorf("got %d entries, want 7", len(got))
	}

	got := f.read(l, 7, 1<<20, between(e[0].Position, e[2].Position), between(e[10].Position, edge.Latest)).Entries
	if len(got) != 7 || got[3].Position != e[10].Position {
		t.Errorf("limit across ranges: got %v", positions(got))
	}

	if got := f.read(l, 0, 1<<20, all).Entries; len(got) != 0 {
		t.Errorf("got %d entries, want 0", len(got))
	}

	if got := f.read(l, 30, 1, all).Entries; len(got) != 1 {
		t.Errorf("got %d entries, want 1 despite the byte limit", len(got))
	}

	size := len(e[0].Data) + len(e[1].Data)
	if got := f.read(l, 30, size, all).Entries; len(got) != 2 {
		t.Errorf("got %d entries, want 2 for a limit of %d bytes", len(got), size)
	}
}

func testReadLost(t *testing.T, f *fixture) {
	l := f.open("lost")
	e := f.fill(l, 0, 10)
	f.do(l.Roll)
	e = append(e, f.fill(l, 10, 10)...)
	f.do(l.Roll)
	e = append(e, f.fill(l, 20, 3)...)
	f.do(func(done func(error)) { l.Trim(e[10].Position, done) })
	at := func(i int) edge.Position { return e[i].Position }
	closed := edge.Position{Ledger: at(10).Ledger, Entry: 10}
	for _, c := range []struct {
		name string
		want edge.Range
		ids  []int
		lost []edge.Range
	}{
		{"trimmed", between(at(2), at(3)), nil, []edge.Range{between(at(2), at(3))}},
		{"trimmed head", between(at(8), at(11)), []int{10, 11}, []edge.Range{between(at(8), at(9))}},
		{"between ledgers", between(at(9).Next(), at(10)), []int{10}, nil},
		{"from earliest", between(edge.Earliest, at(10)), []int{10}, nil},
		{"beyond a closed ledger", between(closed, closed), nil, []edge.Range{between(closed, closed)}},
		{"beyond the end", between(at(22).Next(), at(22).Next()), nil, nil},
	} {
		for round := range 2 {
			result := f.read(l, 100, 1<<20, c.want)
			var want []edge.Entry
			for _, i := range c.ids {
				want = append(want, e[i])
			}

			if !reflect.DeepEqual(result.Entries, want) || !reflect.DeepEqual(result.Lost, c.lost) ||
				len(result.Damaged) > 0 {
				t.Errorf("%s, round %d: read %v, lost %v, want %v, %v",
					c.name, round, positions(result.Entries), result.Lost, positions(want), c.lost)
			}
		}
	}
}

func testScan(t *testing.T, f *fixture) {
	l := f.open("scan")
	e := f.fill(l, 0, 15)
	f.do(l.Roll)
	e = append(e, f.fill(l, 15, 1500)...)
	var got []edge.Entry
	f.check(l.Scan(between(e[3].Position, e[1400].Position), func(p edge.Position, meta edge.EntryMetadata) bool {
		f.read(l, 1, 1, all) // the callback may use the log
		got = append(got, edge.Entry{Position: p, Meta: meta})
		return p != e[1300].Position
	}))
	if len(got) != 1298 {
		t.Fatalf("visited %d entries, want 1298", len(got))
	}

	for i := range got {
		if want := e[3+i]; got[i].Position != want.Position || !reflect.DeepEqual(got[i].Meta, want.Meta) {
			t.Fatalf("visited %v with %+v, want %+v", got[i].Position, got[i].Meta, want)
		}
	}

	for _, c := range []struct {
		from    edge.Position
		publish int64
		want    int // entry index, or -1 if not found
	}{
		{edge.Earliest, 0, 0}, {edge.Earliest, 1000, 0}, {edge.Earliest, 1001, 1}, {edge.Earliest, 1015, 15},
		{edge.Earliest, 2514, 1514}, {edge.Earliest, 2515, -1}, {e[20].Position, 1001, 20}, {edge.Latest, 0, -1},
	} {
		p, ok, err := l.Find(c.from, c.publish)
		f.check(err)
		if ok != (c.want >= 0) || (ok && p != e[c.want].Position) {
			t.Errorf("find from %v at %d: %v %v, want entry %d", c.from, c.publish, p, ok, c.want)
		}
	}
}
