package main

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/wire/pulsarpb"
)

// A broker is one of the two brokers that are compared.
type broker struct {
	harness.Endpoint
	name string
}

// A session holds the state of one scenario on one broker.
type session struct {
	broker     *broker
	prefix     string // of all topics; unique to the scenario
	namespace  string // tenant/namespace
	start      int64  // in Unix milliseconds, equal in both sessions; entry n has the publish time start+n
	clock      int64  // publish time of the last entry
	sameBroker bool   // the other session uses the same broker, with another prefix

	clients map[string]*client // by name; used only by the goroutine that runs the step

	mu      sync.Mutex // guards the following fields
	events  []*event   // of the current step
	last    time.Time  // time of the latest event
	record  []string   // the transcript
	ids     map[id]string
	labels  map[string]id
	entries map[string][]string // labels of sent entries, by their bytes
	holders map[string]string   // the "client consumer" that last received each label
	counts  map[string]uint32   // the latest redelivery count of each label
	names   map[string]bool     // producer names that the scenario chose
	txns    map[string]id       // transaction IDs (most and least bits), by name

	describeEntries bool // the broker builds entries itself, so unknown ones are compared by content
}

// id is a position in a topic.
type id struct{ ledger, entry int64 }

// An event is a command from the broker, an admin response or a closed connection.
type event struct {
	client *client
	cmd    *pulsarpb.BaseCommand // nil if text describes the event
	entry  []byte
	stream string
	text   string
	label  string // of the SEND that the event responds to
}

func newSession(b *broker, prefix, namespace string, clock int64) *session {
	return &session{
		broker:    b,
		prefix:    prefix,
		namespace: namespace,
		start:     clock,
		clock:     clock,
		clients:   map[string]*client{},
		last:      time.Now(),
		ids:       map[id]string{},
		labels:    map[string]id{},
		entries:   map[string][]string{},
		holders:   map[string]string{},
		counts:    map[string]uint32{},
		names:     map[string]bool{},
		txns:      map[string]id{},
	}
}

// close closes all connections.
func (sess *session) close() {
	for _, c := range sess.clients {
		c.close()
	}
}

func (sess *session) note(line string) {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	sess.record = append(sess.record, line)
}

func (sess *session) closed(c *client) {
	sess.mu.Lock()
	clear(c.outstanding)
	clear(c.pendingSends)
	c.probes = 0
	c.pings = 0
	gone := c.dropped
	sess.mu.Unlock()
	if !gone {
		sess.addEvent(&event{client: c, stream: "connection", text: "closed"})
	}
}

// addEvent records an event, matches it with its request, and records the IDs that it assigns.
func (sess *session) addEvent(e *event) {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	sess.last = time.Now()
	sess.events = append(sess.events, e)
	if e.cmd == nil {
		return
	}

	e.stream = sess.streamLocked(e)
	switch e.cmd.GetType() {
	case pulsarpb.BaseCommand_SEND_RECEIPT:
		r := e.cmd.GetSendReceipt()
		sess.matchSendLocked(e, r.GetProducerId(), int64(r.GetSequenceId()))
		at := id{int64(r.GetMessageId().GetLedgerId()), int64(r.GetMessageId().GetEntryId())}
		if e.label != "" && at.ledger >= 0 {
			sess.setLabelLocked(at, e.label)
		}
	case pulsarpb.BaseCommand_SEND_ERROR:
		r := e.cmd.GetSendError()
		sess.matchSendLocked(e, r.GetProducerId(), int64(r.GetSequenceId()))
	case pulsarpb.BaseCommand_MESSAGE:
		m := e.cmd.GetMessage()
		label := sess.labelLocked(e)
		sess.holders[label] = e.client.name + " " + strconv.FormatUint(m.GetConsumerId(), 10)
		sess.counts[label] = m.GetRedeliveryCount()
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		delete(e.client.pendingSends, e.cmd.GetCloseProducer().GetProducerId())
	case pulsarpb.BaseCommand_NEW_TXN_RESPONSE:
		sess.recordTxnLocked(e)
	}
}

// forgetHolders forgets which consumers have received the entries.
func (sess *session) forgetHolders() {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	clear(sess.holders)
}

// setLabelLocked records the position of an entry. All entries of non-persistent topics have the
// zero position, which therefore identifies none.
func (sess *session) setLabelLocked(at id, label string) {
	sess.labels[label] = at
	if at != (id{}) {
		sess.ids[at] = label
	}
}

// matchSendLocked attributes a response to the first pending SEND with that sequence ID.
func (sess *session) matchSendLocked(e *event, producer uint64, sequence int64) {
	all := e.client.pendingSends[producer]
	for i, s := range all {
		if s.sequence == sequence || s.highest == sequence {
			e.label = s.label
			e.client.pendingSends[producer] = slices.Delete(all, i, i+1)
			return
		}
	}
}

// streamLocked returns the stream within which the order of an event is compared.
func (sess *session) streamLocked(e *event) string {
	c := e.cmd
	switch c.GetType() {
	case pulsarpb.BaseCommand_CONNECTED:
		return "handshake"
	case pulsarpb.BaseCommand_SEND_RECEIPT:
		return producerStream(c.GetSendReceipt().GetProducerId())
	case pulsarpb.BaseCommand_SEND_ERROR:
		return producerStream(c.GetSendError().GetProducerId())
	case pulsarpb.BaseCommand_CLOSE_PRODUCER:
		return producerStream(c.GetCloseProducer().GetProducerId())
	case pulsarpb.BaseCommand_CLOSE_CONSUMER:
		return consumerStream(c.GetCloseConsumer().GetConsumerId())
	case pulsarpb.BaseCommand_MESSAGE:
		return consumerStream(c.GetMessage().GetConsumerId())
	case pulsarpb.BaseCommand_ACTIVE_CONSUMER_CHANGE:
		return consumerStream(c.GetActiveConsumerChange().GetConsumerId())
	case pulsarpb.BaseCommand_REACHED_END_OF_TOPIC:
		return consumerStream(c.GetReachedEndOfTopic().GetConsumerId())
	case pulsarpb.BaseCommand_WATCH_TOPIC_UPDATE:
		return watcherStream(c.GetWatchTopicUpdate().GetWatcherId())
	}

	request, ok := requestOf(c)
	if !ok {
		return "connection"
	}

	delete(e.client.outstanding, request)
	if c.GetType() == pulsarpb.BaseCommand_ERROR { // changes no state, so its order does not matter
		return fmt.Sprintf("request %d", request)
	}

	if owner := e.client.owners[request]; owner != "" {
		return owner
	}

	return fmt.Sprintf("request %d", request)
}

// requestOf returns the request ID of a response.
func requestOf(c *pulsarpb.BaseCommand) (uint64, bool) {
	sub := subCommand(c)
	field := sub.Descriptor().Fields().ByName("request_id")
	if field == nil || !sub.Has(field) {
		return 0, false
	}

	return sub.Get(field).Uint(), true
}

// labelLocked identifies the entry of a MESSAGE by its position, or by its bytes if its receipt has
// not arrived yet.
func (sess *session) labelLocked(e *event) string {
	m := e.cmd.GetMessage().GetMessageId()
	at := id{int64(m.GetLedgerId()), int64(m.GetEntryId())}
	same := sess.entries[string(e.entry)]
	if label, ok := sess.ids[at]; ok {
		if !slices.Contains(same, label) {
			return label + " altered" + compactedTo(e.entry)
		}

		return label
	}

	for _, label := range same {
		if known, ok := sess.labels[label]; !ok || known == at {
			sess.setLabelLocked(at, label)
			return label
		}
	}

	if len(same) > 0 {
		return same[0] + " at another position"
	}

	if sess.describeEntries {
		return describeEntry(e.entry)
	}

	return "unknown entry"
}

// outstanding returns the number of responses that have not arrived.
func (sess *session) outstanding() int {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	n := 0
	for _, e := range sess.clients {
		n += len(e.outstanding) + e.probes + e.pings
		for _, s := range e.pendingSends {
			n += len(s)
		}
	}

	return n
}

// clearOutstanding stops waiting for the responses that have not arrived.
func (sess *session) clearOutstanding() {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	for _, c := range sess.clients {
		clear(c.outstanding)
		clear(c.pendingSends)
		c.probes = 0
		c.pings = 0
	}
}

// probe probes every connection.
func (sess *session) probe() {
	for _, c := range sess.clients {
		c.probe()
	}
}

// quiet returns the time since the latest event.
func (sess *session) quiet() time.Duration {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	return time.Since(sess.last)
}

// begin starts a step.
func (sess *session) begin(title string) {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	sess.events = nil
	sess.last = time.Now()
	sess.record = append(sess.record, "-- "+title)
}

// rendered returns the normalized events of the current step, by connection and stream.
func (sess *session) rendered() map[string][]string {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	all := map[string][]string{}
	for _, e := range sess.events {
		key := e.stream
		if e.client != nil {
			key = e.client.name + " " + e.stream
		}

		all[key] = append(all[key], sess.renderLocked(e))
	}

	return all
}

// transcript returns all recorded steps and frames.
func (sess *session) transcript() string {
	sess.mu.Lock()
	defer sess.mu.Unlock()

	return strings.Join(sess.record, "\n")
}

// position matches $LABEL with an optional entry offset.
func position() *regexp.Regexp { return regexp.MustCompile(`\$([A-Za-z]\w*)([+-]\d+)?`) }

// expand replaces the placeholders in a step's text with this session's names and positions. A
// label whose SEND was rejected becomes a position that does not exist.
func (sess *session) expand(text string) string {
	text = strings.ReplaceAll(strings.ReplaceAll(text, "{p}", sess.prefix), "{ns}", sess.namespace)
	text = sess.expandTimes(sess.expandTxns(text))
	sess.mu.Lock()
	defer sess.mu.Unlock()

	return position().ReplaceAllStringFunc(text, func(s string) string {
		m := position().FindStringSubmatch(s)
		at, ok := sess.labels[m[1]]
		if !ok {
			at = id{1 << 40, 0}
		}

		n, _ := strconv.ParseInt(m[2], 10, 64)

		return fmt.Sprintf("ledgerId:%d entryId:%d", at.ledger, uint64(at.entry+n))
	})
}
