package pulsar

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/edge/broker"
	"wayside/wire/pulsarpb"
)

// As in Pulsar 4.0.7, a transactional SEND gets its receipt immediately, later messages are
// withheld, and the last message ID stays before the transaction.
func TestTransactionOnTheWire(t *testing.T) {
	for _, commit := range []bool{true, false} {
		c := serve(t).connect()
		topic := proto.String(public + "txn")
		sub := proto.String("s")
		c.send(&pulsarpb.CommandNewTxn{RequestId: num(1), TxnTtlSeconds: num(60_000), TcId: num(0)})
		c.expect("NEW_TXN_RESPONSE {request_id:1 txnid_most_bits:0 error:TransactionCoordinatorNotFound *")
		c.send(&pulsarpb.CommandTcClientConnectRequest{RequestId: num(2), TcId: num(77)})
		c.expect("TC_CLIENT_CONNECT_RESPONSE {request_id:2 error:ServiceNotReady *")
		c.send(&pulsarpb.CommandTcClientConnectRequest{RequestId: num(2), TcId: num(0)})
		c.expect("TC_CLIENT_CONNECT_RESPONSE {request_id:2}")
		c.withProducer("txn").withConsumer("txn", "s", shared, 1)
		c.send(flowCmd(1, 100))
		c.publish(1, 0, "plain 0")
		l := int64(0)
		for range 2 { // receipt and message, in any order
			if r := c.receive().GetSendReceipt(); r != nil {
				l = int64(r.GetMessageId().GetLedgerId())
			}
		}

		c.send(&pulsarpb.CommandNewTxn{RequestId: num(3), TxnTtlSeconds: num(60_000), TcId: num(0)})
		c.expect("NEW_TXN_RESPONSE {request_id:3 txnid_least_bits:0 txnid_most_bits:0}")
		c.send(&pulsarpb.CommandAddPartitionToTxn{
			RequestId:      num(4),
			TxnidLeastBits: num(0),
			TxnidMostBits:  num(0),
			Partitions:     []string{*topic},
		})
		c.expect("ADD_PARTITION_TO_TXN_RESPONSE {request_id:4 txnid_least_bits:0 txnid_most_bits:0}")
		c.send(&pulsarpb.CommandAddSubscriptionToTxn{
			RequestId: num(5), TxnidLeastBits: num(0), TxnidMostBits: num(0),
			Subscription: []*pulsarpb.Subscription{{Topic: topic, Subscription: sub}},
		})
		c.expect("ADD_SUBSCRIPTION_TO_TXN_RESPONSE {request_id:5 txnid_least_bits:0 txnid_most_bits:0}")
		c.sendEntry(&pulsarpb.CommandSend{
			ProducerId:     num(1),
			SequenceId:     num(1),
			TxnidLeastBits: num(0),
			TxnidMostBits:  num(0),
		}, entryOf(t, 1, 0, []byte("in")))
		c.expect("SEND_RECEIPT {producer_id:1 sequence_id:1 *")
		c.publish(1, 2, "behind")
		c.expect("SEND_RECEIPT {producer_id:1 sequence_id:2 *")
		ack := ackCmd(1, 6, id(l, 0))
		ack.TxnidLeastBits = num(0)
		ack.TxnidMostBits = num(0)
		c.send(ack)
		c.expect("ACK_RESPONSE {consumer_id:1 request_id:6}")
		c.send(ack)
		c.expect("ACK_RESPONSE {consumer_id:1 error:TransactionConflict *")
		c.send(&pulsarpb.CommandGetLastMessageId{ConsumerId: num(1), RequestId: num(7)})
		c.expect("GET_LAST_MESSAGE_ID_RESPONSE {last_message_id {ledgerId:* entryId:0 *")
		action := pulsarpb.TxnAction_ABORT
		if commit {
			action = pulsarpb.TxnAction_COMMIT
		}

		end := &pulsarpb.CommandEndTxn{
			RequestId:      num(8),
			TxnidLeastBits: num(0),
			TxnidMostBits:  num(0),
			TxnAction:      &action,
		}
		c.send(&pulsarpb.CommandEndTxn{RequestId: num(9), TxnidLeastBits: num(0), TxnidMostBits: num(0)})
		c.expect(
			"END_TXN_RESPONSE {request_id:9 txnid_least_bits:0 txnid_most_bits:0 error:MetadataError message:\"END_TXN has no txn_action\"}")
		c.send(end)
		want := []string{
			"END_TXN_RESPONSE {request_id:8 txnid_least_bits:0 txnid_most_bits:0}",
			"MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:2 *",
		}
		if commit {
			want = append(want, "MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:1 *")
		} else {
			want = append(want,
				"MESSAGE {consumer_id:1 message_id {ledgerId:* entryId:0 partition:-1} redelivery_count:1} *")
		}

		c.expectAnyOrder(want...)
		c.send(end)
		c.expect("END_TXN_RESPONSE {request_id:8 txnid_least_bits:0 txnid_most_bits:0 error:TransactionNotFound *")
	}
}

// The Java client routes transaction responses by the upper half of the transaction ID, and ERROR
// by its request ID.
func TestTxnResponsesCarryRoutingIDs(t *testing.T) {
	for _, on := range []bool{true, false} {
		checkTxnResponseIDs(t, serve(t, func(_ *Options, o *broker.Options) { o.Transactions = on }).connect())
	}
}

func checkTxnResponseIDs(t *testing.T, c *client) {
	for name, m := range map[string]proto.Message{
		"NEW_TXN": &pulsarpb.CommandNewTxn{RequestId: num(3), TcId: num(7)},
		"ADD_PARTITION_TO_TXN": &pulsarpb.CommandAddPartitionToTxn{
			RequestId:      num(3),
			TxnidMostBits:  num(7),
			TxnidLeastBits: num(1),
		},
		"ADD_SUBSCRIPTION_TO_TXN": &pulsarpb.CommandAddSubscriptionToTxn{
			RequestId:      num(3),
			TxnidMostBits:  num(7),
			TxnidLeastBits: num(1),
		},
		"END_TXN": &pulsarpb.CommandEndTxn{
			RequestId:      num(3),
			TxnidMostBits:  num(7),
			TxnidLeastBits: num(1),
		},
	} {
		type answer interface {
			GetRequestId() uint64
			GetTxnidMostBits() uint64
		}
		got := c.roundTrip(m)
		if got.GetError() != nil {
			if got.GetError().GetRequestId() != 3 || got.GetError().GetMessage() == "" {
				t.Errorf("%s: %v", name, got)
			}

			continue
		}

		var a answer
		switch {
		case got.NewTxnResponse != nil:
			a = got.NewTxnResponse
		case got.AddPartitionToTxnResponse != nil:
			a = got.AddPartitionToTxnResponse
		case got.AddSubscriptionToTxnResponse != nil:
			a = got.AddSubscriptionToTxnResponse
		case got.EndTxnResponse != nil:
			a = got.EndTxnResponse
		default:
			t.Fatalf("%s: %v", name, got)
		}

		if a.GetRequestId() != 3 || a.GetTxnidMostBits() != 7 {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestDisabledTransactionsAreRefused(t *testing.T) {
	_, c, l := newAckFixture(t, func(_ *Options, o *broker.Options) { o.Transactions = false })
	const off = `error:NotAllowedError message:"Transactions are not enabled. Set topics.transactions to true in the broker's configuration."}`
	least := num(1)
	limit := num(0)
	topic := proto.String(public + "acks")
	for _, m := range []proto.Message{
		&pulsarpb.CommandTcClientConnectRequest{RequestId: num(3), TcId: num(0)},
		&pulsarpb.CommandNewTxn{RequestId: num(3)},
		&pulsarpb.CommandAddPartitionToTxn{RequestId: num(3), TxnidLeastBits: least, TxnidMostBits: limit},
		&pulsarpb.CommandAddSubscriptionToTxn{RequestId: num(3), TxnidLeastBits: least, TxnidMostBits: limit},
		&pulsarpb.CommandEndTxn{RequestId: num(3), TxnidLeastBits: least, TxnidMostBits: limit},
		&pulsarpb.CommandEndTxnOnPartition{RequestId: num(3), Topic: topic},
		&pulsarpb.CommandEndTxnOnSubscription{RequestId: num(3)},
	} {
		c.send(m)
		c.expect("ERROR {request_id:3 " + off)
	}

	ack := ackCmd(1, 13, id(l, 0))
	ack.TxnidLeastBits = least
	ack.TxnidMostBits = limit
	c.send(ack)
	c.expect(
		`ACK_RESPONSE {consumer_id:1 error:NotAllowedError message:"Server don't support transaction ack!" request_id:13}`)
	c.sendEntry(&pulsarpb.CommandSend{
		ProducerId:     num(1),
		SequenceId:     num(86),
		TxnidLeastBits: least,
		TxnidMostBits:  limit,
	}, entryOf(t, 86, 0, []byte("x")))
	c.expect(`SEND_ERROR {producer_id:1 sequence_id:86 error:NotAllowedError message:"Transaction buffer disable!"}`)
}
