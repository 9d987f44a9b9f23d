package uplink

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// tailPermits is how many messages readTail asks for ahead of the one that it is reading.
const tailPermits = 100

// readTail passes the entries of a cloud topic to visit, from position from (inclusive; zero for
// the earliest) to the entry that was last when the call began, or until visit returns false. entry
// is valid only during the call. It uses a non-durable subscription on a connection of its own.
func (l *link) readTail(ctx context.Context, entries *entryReader, topic string, from cloudID, visit func(at cloudID, entry []byte) bool) error {
	pool, err := l.openPool(ctx)
	if err != nil {
		return err
	}
	defer pool.close()
	conn, err := pool.lookup(topic)
	if err != nil {
		return err
	}
	end, err := openReader(conn, topic, from)
	if err != nil {
		return err
	}
	for at, used := (cloudID{-1, -1}), uint32(tailPermits); at.compare(end) < 0; {
		if used >= tailPermits/2 {
			if err := conn.send(&pulsarpb.CommandFlow{ConsumerId: proto.Uint64(0), MessagePermits: &used}); err != nil {
				return err
			}
			used = 0
		}
		cmd, err := conn.next()
		if err != nil {
			return err
		}
		if cmd.GetType() != pulsarpb.BaseCommand_MESSAGE {
			return fmt.Errorf("received %v while reading %s", cmd.GetType(), topic)
		}
		entry, grant, err := entries.read(ctx, conn)
		if err != nil {
			return err
		}
		at, used = placeOfID(cmd.GetMessage().GetMessageId()), used+permitsOf(entry)
		more := visit(at, entry)
		grant.Release()
		if !more {
			break
		}
	}
	return nil
}

// openReader subscribes as consumer 0 and returns the position of the last entry that it will
// receive, or {-1, -1} if there is none.
func openReader(conn *brokerConn, topic string, from cloudID) (end cloudID, err error) {
	none := cloudID{-1, -1}
	if from == (cloudID{}) {
		from = none
	}
	// With a batch index, the broker starts at the entry itself instead of after it.
	start := &pulsarpb.MessageIdData{LedgerId: proto.Uint64(uint64(from.Ledger)), EntryId: proto.Uint64(uint64(from.Entry)), BatchIndex: proto.Int32(0)}
	_, err = conn.request(&pulsarpb.CommandSubscribe{
		Topic: &topic, Subscription: proto.String("wayside-readback-" + rand.Text()), SubType: pulsarpb.CommandSubscribe_Exclusive.Enum(),
		ConsumerId: proto.Uint64(0), RequestId: conn.requestID(), ConsumerName: proto.String("wayside"),
		Durable: proto.Bool(false), StartMessageId: start,
	}, pulsarpb.BaseCommand_SUCCESS)
	if err != nil {
		return none, err
	}
	reply, err := conn.request(&pulsarpb.CommandGetLastMessageId{ConsumerId: proto.Uint64(0), RequestId: conn.requestID()},
		pulsarpb.BaseCommand_GET_LAST_MESSAGE_ID_RESPONSE)
	if err != nil {
		return none, err
	}
	r := reply.GetGetLastMessageIdResponse()
	end = placeOfID(r.GetLastMessageId())
	if mark := r.GetConsumerMarkDeletePosition(); end.Entry < 0 || end.compare(from) < 0 || mark != nil && placeOfID(mark).compare(end) >= 0 {
		return none, nil
	}
	return end, nil
}

// permitsOf returns the permits that the broker has used for an entry.
func permitsOf(entry []byte) uint32 {
	var m wire.Message
	if m.ParseStored(entry) != nil {
		return tailPermits // unknown; too many permits do no harm
	}
	return uint32(max(m.NumMessages, 1))
}

func placeOfID(id *pulsarpb.MessageIdData) cloudID {
	return cloudID{int64(id.GetLedgerId()), int64(id.GetEntryId())}
}

func (p cloudID) compare(other cloudID) int {
	return cmp.Or(cmp.Compare(p.Ledger, other.Ledger), cmp.Compare(p.Entry, other.Entry))
}
