package edge

import (
	"bytes"
	"testing"
)

// Were two sizes to share a number, a copy would be written beyond its memory.
func TestEveryNumberOfSparesHasOneSize(t *testing.T) {
	var sizes [len(Spares{}.sizes)]int
	for n := range 2 * spareLeast << spareOctaves {
		size, number := spareFor(n)
		if size < n || size > n+n/spareSteps || (number >= 0) != (n > 64 && n <= 256<<10) {
			t.Fatalf("%d bytes take %d, number %d", n, size, number)
		}
		if number < 0 {
			continue
		}
		if sizes[number] != 0 && sizes[number] != size {
			t.Fatalf("number %d is for %d bytes and for %d", number, sizes[number], size)
		}
		sizes[number] = size
	}
}

func TestSparesAreUsedAgainIfTheyAreOfTheirSize(t *testing.T) {
	var s Spares
	again := 0
	for i := range 100 { // a pool may forget
		want := bytes.Repeat([]byte{byte(i)}, 1100+i%50)
		short, before := make([]byte, 1100), s.Copy(want[:1030])
		s.Keep(short)
		s.Keep(before)
		got := s.Copy(want)
		if !bytes.Equal(got, want) || &got[0] == &short[0] {
			t.Fatalf("copy %d is wrong, or lies in memory that is too short", i)
		}
		if &got[0] == &before[0] {
			again++
		}
	}
	if again == 0 {
		t.Error("nothing is used again")
	}
	var none *Spares
	none.Keep(make([]byte, 1024))
	if got := none.Copy(make([]byte, 1000)); len(got) != 1000 {
		t.Errorf("%d bytes without spares", len(got))
	}
}
