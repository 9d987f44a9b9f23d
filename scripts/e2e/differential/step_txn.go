package main

import (
	"fmt"
	"regexp"
)

// begin starts a named transaction. In later commands {name} stands for its ID, which differs
// between the brokers.
func (c conn) begin(name string, ttl int) step {
	return c.step(fmt.Sprintf("NEW_TXN %s {txn_ttl_seconds:%d}", name, ttl), func(sess *session, cl *client) error {
		sess.mu.Lock()
		cl.txnNames[cl.requests+1] = name
		sess.mu.Unlock()
		return cl.sendCommand("NEW_TXN", fmt.Sprintf("txn_ttl_seconds:%d", ttl))
	})
}

// connectCoordinator connects to the transaction coordinator, as clients do before their first
// transaction.
func (c conn) connectCoordinator() step { return c.cmd("TC_CLIENT_CONNECT_REQUEST", "tc_id:0") }

// addPartition registers a topic with a transaction.
func (c conn) addPartition(name, topic string) step {
	return c.cmd("ADD_PARTITION_TO_TXN", fmt.Sprintf("{%s} partitions:%q", name, fullName(topic)))
}

// addSubscription registers a subscription with a transaction.
func (c conn) addSubscription(name, topic, subscription string) step {
	return c.cmd("ADD_SUBSCRIPTION_TO_TXN",
		fmt.Sprintf("{%s} subscription{topic:%q subscription:%q}", name, fullName(topic), subscription))
}

// sendIn publishes one message in a transaction.
func (c conn) sendIn(id int, label, name string) step {
	return c.send(id, label, "{"+name+"}", "{"+name+"}")
}

// ackIn acknowledges entries individually in a transaction.
func (c conn) ackIn(id int, name, labels string) step {
	return c.ackWith(id, "Individual", labels, "request_id:{r} {"+name+"}")
}

// commit and abort end a transaction.
func (c conn) commit(name string) step { return c.cmd("END_TXN", "{"+name+"} txn_action:COMMIT") }

func (c conn) abort(name string) step { return c.cmd("END_TXN", "{"+name+"} txn_action:ABORT") }

// recordTxnLocked records the ID that a NEW_TXN_RESPONSE assigns.
func (sess *session) recordTxnLocked(e *event) {
	r := e.cmd.GetNewTxnResponse()
	if name := e.client.txnNames[r.GetRequestId()]; name != "" && r.Error == nil {
		sess.txns[name] = id{int64(r.GetTxnidMostBits()), int64(r.GetTxnidLeastBits())}
	}
}

// expandTxns replaces transaction names with their IDs. An unknown name becomes noTxn.
func (sess *session) expandTxns(text string) string {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	return regexp.MustCompile(`\{(txn\w*)\}`).ReplaceAllStringFunc(text, func(s string) string {
		at, ok := sess.txns[s[1:len(s)-1]]
		if !ok {
			at = id{0, noTxn}
		}

		return fmt.Sprintf("txnid_most_bits:%d txnid_least_bits:%d", at.ledger, at.entry)
	})
}

// noTxn is a transaction ID that no broker assigns.
const noTxn = 1 << 40

// txn returns the scenario's name for a transaction ID.
func (sess *session) txn(at id) string {
	for name, have := range sess.txns {
		if have == at {
			return name
		}
	}

	if at.entry == noTxn {
		return "nonexistent"
	}

	return "other"
}

// txnMostBits returns the coordinator part of the command's transaction ID.
func (r *renderer) txnMostBits() uint64 {
	type hasTxnID interface{ GetTxnidMostBits() uint64 }
	if m, ok := subCommand(r.event.cmd).Interface().(hasTxnID); ok {
		return m.GetTxnidMostBits()
	}

	return 0
}
