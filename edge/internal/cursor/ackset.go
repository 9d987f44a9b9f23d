package cursor

import (
	"math/bits"
	"slices"

	"wayside/edge"
)

// IntersectAckSets returns the bitwise AND of two ack sets as a new, trimmed slice. A nil old has
// all bits set.
func IntersectAckSets(old, ackSet []uint64) []uint64 {
	if old == nil {
		return slices.Clone(TrimAckSet(ackSet))
	}

	remaining := slices.Clone(ackSet[:min(len(ackSet), len(old))])
	for i := range remaining {
		remaining[i] &= old[i]
	}

	if trimmed := TrimAckSet(remaining); len(trimmed) < len(remaining) {
		return slices.Clone(trimmed) // frees the words that were cut off
	}

	return remaining
}

// TrimAckSet returns words without its trailing zero words.
func TrimAckSet(words []uint64) []uint64 {
	for len(words) > 0 && words[len(words)-1] == 0 {
		words = words[:len(words)-1]
	}

	return words
}

// AckSetLen returns the number of unacknowledged messages in an ack set.
func AckSetLen(words []uint64) int {
	n := 0
	for _, w := range words {
		n += bits.OnesCount64(w)
	}

	return n
}

// ClampAckSet shortens an ack set that is longer than the batch at p can be. The bits beyond the
// batch are replaced by a single one, so an entry never counts as acknowledged because of the
// shortening. ackSet is not modified.
func ClampAckSet(ledgers edge.LedgerList, p edge.Position, ackSet []uint64) []uint64 {
	if len(ackSet) <= 2 {
		return ackSet
	}

	messages := int64(1)
	if i := ledgers.Search(p.Ledger); i < ledgers.Len() {
		info := ledgers.At(i) // every other entry of the ledger has at least one message
		messages = min(max(info.Messages-info.Entries()+1, 1), edge.MaxBatchMessages)
	}

	words := int(messages+63) / 64
	if len(TrimAckSet(ackSet)) <= words+1 {
		return ackSet[:min(len(ackSet), words+1)]
	}

	return append(slices.Clone(ackSet[:words]), 1)
}
