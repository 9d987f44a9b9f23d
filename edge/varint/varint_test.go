package varint

import (
	"encoding/binary"
	"math"
	"testing"
)

func TestDecoderReadsCompleteInputAndFailsOnEveryPrefix(t *testing.T) {
	b := binary.AppendUvarint(nil, math.MaxUint64)
	b = binary.AppendVarint(binary.AppendVarint(b, math.MinInt64), math.MaxInt64)
	b = binary.LittleEndian.AppendUint64(AppendBytes(b, "text"), 7)
	for n := range len(b) + 1 {
		d := Decoder{Rest: b[:n]}
		got := [...]any{d.Uint(), d.Int(), d.Int(), d.Text(), d.Fixed64()}
		want := [...]any{uint64(math.MaxUint64), int64(math.MinInt64), int64(math.MaxInt64), "text", uint64(7)}
		if complete := n == len(b); d.Done() != complete || (got == want) != complete {
			t.Errorf("%d of %d bytes: got %v, Done() = %t", n, len(b), got, d.Done())
		}
	}
}

func TestDecoderErrorIsSticky(t *testing.T) {
	for name, read := range map[string]func(*Decoder){
		"above the limit": func(d *Decoder) { d.UintUpTo(3) },
		"below the range": func(d *Decoder) { d.IntBetween(3, 9) },
		"list too long":   func(d *Decoder) { d.Count(2) },
		"negative length": func(d *Decoder) { d.Take(-1) },
	} {
		d := Decoder{Rest: []byte{4, 1, 1, 1, 1}}
		read(&d)
		if next := d.Uint(); next != 0 || !d.Failed() {
			t.Errorf("%s: the next field is %d, Failed() = %t", name, next, d.Failed())
		}
	}
}
