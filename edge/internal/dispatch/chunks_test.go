package dispatch

import (
	"testing"

	"wayside/edge"
)

// writableSink is a Sink that always has room.
type writableSink struct{ Sink }

func (writableSink) WritableBytes() int { return 1 }

func TestChunkDoesNotOvertakeADeferredOne(t *testing.T) {
	d := new(Shared)
	c := NewConsumer(&edge.SubscribeOptions{}, nil, 0, writableSink{})
	d.insertConsumer(c)
	chunk := func(id int32) *edge.Entry {
		return &edge.Entry{
			Position: edge.Position{Entry: int64(id)},
			Meta:     edge.EntryMetadata{Chunk: edge.Chunk{UUID: "u", ID: id, Total: 3}},
		}
	}
	c.AddPermits(1)
	if got, _ := d.choose(chunk(0), false); got != c {
		t.Fatal("the first chunk has no consumer")
	}

	c.UsePermits(1)
	_, owner := d.choose(chunk(1), false)
	d.setAside(new(Plan), chunk(1), owner)
	c.AddPermits(1) // it arrives while the next chunk is being read
	if got, owner := d.choose(chunk(2), false); got != nil || owner != c {
		t.Error("the last chunk does not wait for the second one")
	}
}
