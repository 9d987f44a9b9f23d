package format

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"wayside/edge"
)

func blockOfPayloads(payloads ...[]byte) []byte {
	entry := func(i int) (*edge.EntryMetadata, []byte) { return &edge.EntryMetadata{Messages: 1}, payloads[i] }
	return AppendBlock(nil, 1, edge.Position{Ledger: 1}, 0, len(payloads), entry)
}

func TestBlocksAreCompressedOnlyIfThatShrinksThem(t *testing.T) {
	var c Compressor
	overhead := len(blockOfPayloads(nil))
	for size, shrinks := range map[int]bool{
		minCompressedBlock - 1: false,
		minCompressedBlock:     true,
		maxCompressedBlock / 2: true,
		maxCompressedBlock:     true,
		maxCompressedBlock + 1: false,
	} {
		for _, random := range []bool{false, true} {
			payload := make([]byte, size-overhead)
			if random {
				_, _ = rand.NewChaCha8([32]byte{}).Read(payload)
			}

			block := blockOfPayloads(payload)
			stored := bytes.Clone(block)
			stored = stored[:c.Compress(stored)]
			if (len(stored) < size) != (shrinks && !random) {
				t.Errorf("random %v: %d bytes are stored as %d", random, size, len(stored))
			}

			if got, err := c.Value(stored).Slice(nil, 0, size); err != nil || !bytes.Equal(got, block) {
				t.Errorf("random %v: a block of %d bytes has changed: %v", random, size, err)
			}
		}
	}
}

func TestDamagedCompressedBlockYieldsNoWrongEntry(t *testing.T) {
	var payloads [][]byte
	for i := range 40 {
		payloads = append(payloads, fmt.Appendf(nil, `{"sensor":%d,"temperature":%d}`, i, i*i))
	}

	var c Compressor
	stored := blockOfPayloads(payloads...)
	stored = stored[:c.Compress(stored)]
	intactEntries := func(value []byte) (n int) {
		blk, err := OpenBlock(1, 0, c.Value(value))
		if err != nil {
			return 0
		}

		_ = blk.EachEntry(edge.Range{Last: edge.Position{Entry: blk.LastEntry()}}, func(e *edge.Entry) error {
			n++
			if !bytes.Equal(e.Data, payloads[e.Position.Entry]) {
				t.Fatalf("entry %v has the payload %q", e.Position, e.Data)
			}

			return nil
		})

		return n
	}

	for at := range stored {
		intactEntries(stored[:at])

		for bit := range 8 {
			damaged := bytes.Clone(stored)
			damaged[at] ^= 1 << bit
			intactEntries(damaged)
		}

		if n := intactEntries(stored); n != len(payloads) {
			t.Fatalf("after damage at byte %d, the decoder reads only %d entries of the intact block", at, n)
		}
	}
}
