package uplink

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// haltingReader has a few messages of somebody else, and then nothing more.
type haltingReader struct {
	pulsar.Reader
	left int
}

type othersMessage struct {
	pulsar.Message
	id pulsar.MessageID
}

func (m othersMessage) ID() pulsar.MessageID          { return m.id }
func (m othersMessage) Properties() map[string]string { return nil }
func (m othersMessage) Payload() []byte               { return nil }

func (r *haltingReader) Next(ctx context.Context) (pulsar.Message, error) {
	if r.left == 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	r.left--
	return othersMessage{id: pulsar.NewMessageID(1, 0, -1, 0)}, nil
}

// A cloud that halts in the middle of its topic has not said what is there: it is asked again.
func TestReadBackThatHalts(t *testing.T) {
	q := &question{bytes: 1 << 20, most: 30 * time.Millisecond}
	if why, err := q.read(t.Context(), &haltingReader{left: 16}, place{ledger: 1, entry: 99}, nil); err == nil {
		t.Errorf("it is taken for an answer: %s", why)
	}
	if why, err := q.read(t.Context(), &haltingReader{}, place{ledger: 1, entry: 99}, nil); why == "" || err != nil {
		t.Errorf("a topic that is not kept: %q, %v", why, err)
	}
}

// ownReader has messages of 1 KiB of a line, from index 0 on.
type ownReader struct {
	pulsar.Reader
	next int64
}

type ownMessage struct{ othersMessage }

func (m ownMessage) ProducerName() string { return "edge" }
func (m ownMessage) Payload() []byte      { return make([]byte, 1<<10) }
func (m ownMessage) Properties() map[string]string {
	return map[string]string{originProperty: fmt.Sprint("birth:", m.id.EntryID())}
}

func (r *ownReader) Next(context.Context) (pulsar.Message, error) {
	r.next++
	return ownMessage{othersMessage{id: pulsar.NewMessageID(1, r.next-1, -1, 0)}}, nil
}

// What is in doubt may have left under a wider window than there is now: all of it is read.
func TestReadBackOfAWiderWindow(t *testing.T) {
	q, there := &question{to: 1000, births: []string{"birth"}, names: []string{"edge"}, bytes: 256 << 10, most: time.Minute}, map[uint64]trace{}
	if why, err := q.read(t.Context(), &ownReader{}, place{ledger: 1, entry: 999}, there); why != "" || err != nil || len(there) != 1000 {
		t.Errorf("%d are found: %q, %v", len(there), why, err)
	}
}
