package broker

import (
	"context"
	"errors"

	"wayside/edge"
	"wayside/edge/txn"
)

// txnParticipants gives the transaction coordinator access to the broker's topics.
type txnParticipants struct{ b *Broker }

// LastPosition implements txn.Participants.
func (p txnParticipants) LastPosition(name edge.TopicName) edge.Position {
	b := p.b
	if t := b.topics.loaded(name); t != nil {
		return t.Ledgers().End()
	}

	if !b.Exists(name) {
		return edge.Position{}
	}

	for _, summary := range b.store.Summaries() {
		if summary.Name == name {
			return summary.End
		}
	}

	return edge.Position{}
}

// EndTxn implements txn.Participants.
func (p txnParticipants) EndTxn(ctx context.Context, name edge.TopicName, part *txn.Part) error {
	t, err := p.b.Open(ctx, name, MustExist)
	switch {
	case err == nil:
		return t.EndTxn(ctx, part)
	case errors.Is(err, edge.ErrStorage), errors.Is(err, edge.ErrClosing), ctx.Err() != nil:
		return err
	}

	p.b.txns.MarkEnded(part.ID, name) // the topic no longer exists

	return nil
}
