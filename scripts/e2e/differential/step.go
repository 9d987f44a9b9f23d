package main

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// A scenario is a list of steps that runs on both brokers.
type scenario struct {
	name    string
	profile string // the name of the broker profile; "" is the default
	full    bool   // excluded from the short form
	steps   []step
}

// quick reports whether the scenario is part of the short form, which excludes waits of a second or
// more.
func (sc *scenario) quick() bool {
	return !sc.full && !slices.ContainsFunc(sc.steps, func(s step) bool { return s.wait >= time.Second })
}

// fullOnly excludes all scenarios from the short form, except the named ones.
func fullOnly(all []scenario, except ...string) []scenario {
	for i := range all {
		all[i].full = !slices.Contains(except, all[i].name)
	}

	return all
}

// A step is one action of a client or an administrator. The responses of both brokers are compared
// before the next step begins.
type step struct {
	title string
	do    func(*session) error
	wait  time.Duration // minimum time to collect events
}

// waitFor returns a step that collects events for at least d.
func (s step) waitFor(d time.Duration) step {
	s.wait = d
	return s
}

// unanswered returns a step that does not require a response to every request.
func (s step) unanswered() step {
	do := s.do
	s.do = func(sess *session) error {
		defer sess.clearOutstanding()

		return do(sess)
	}

	return s.waitFor(unansweredWait)
}

// unansweredWait is how long to wait for a response that is not expected.
const unansweredWait = 700 * time.Millisecond

// together combines steps without waiting between them.
func together(steps ...step) step {
	var titles []string
	wait := time.Duration(0)
	for _, s := range steps {
		titles = append(titles, s.title)
		wait = max(wait, s.wait)
	}

	return step{title: strings.Join(titles, " + "), wait: wait, do: func(sess *session) error {
		for _, s := range steps {
			if err := s.do(sess); err != nil {
				return err
			}
		}

		return nil
	}}
}

// conn names a connection of a scenario. The first step that uses it connects it.
type conn string

// client returns the connection, and connects it if necessary.
func (c conn) client(sess *session) (*client, error) {
	if existing := sess.clients[string(c)]; existing != nil {
		return existing, nil
	}

	dialed, err := sess.dial(string(c), false)
	if err != nil {
		return nil, err
	}

	return dialed, dialed.connect()
}

const handshake = `client_version:"Pulsar-Go-differ" protocol_version:21 auth_method_name:"none"
	feature_flags{supports_auth_refresh:true supports_partial_producer:true}`

// step returns a step that calls do with the connection.
func (c conn) step(title string, do func(*session, *client) error) step {
	return step{title: string(c) + ": " + title, do: func(sess *session) error {
		cl, err := c.client(sess)
		if err != nil {
			return err
		}

		return do(sess, cl)
	}}
}

// raw opens a connection without a handshake, which may send invalid frames.
func (c conn) raw() step {
	return step{title: string(c) + ": open", do: func(sess *session) error {
		_, err := sess.dial(string(c), true)
		return err
	}}
}

// bytes sends raw bytes, given in hex. Spaces are ignored.
func (c conn) bytes(text string) step {
	return c.step("bytes "+text, func(_ *session, cl *client) error {
		b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
		if err != nil {
			return err
		}

		return cl.write(b)
	})
}

// cmd sends a command that is given in prototext. A missing request ID is filled in.
func (c conn) cmd(name, text string) step {
	return c.step(name+" {"+text+"}", func(sess *session, cl *client) error {
		return cl.sendCommand(name, sess.expand(text))
	})
}

// dropWait is how long a broker may take to notice a closed connection.
const dropWait = 250 * time.Millisecond

// drop closes the connection without closing its producers and consumers. A later step reconnects
// it.
func (c conn) drop() step {
	s := c.step("drop", func(sess *session, cl *client) error {
		cl.close()
		delete(sess.clients, string(c))
		return nil
	})

	return s.waitFor(dropWait)
}

// mute stops answering the broker's PINGs.
func (c conn) mute() step {
	return c.step("mute", func(sess *session, cl *client) error {
		sess.mu.Lock()
		defer sess.mu.Unlock()

		cl.mute = true

		return nil
	})
}

// producer creates a producer. more holds additional fields.
func (c conn) producer(id int, topic, more string) step {
	text := fmt.Sprintf("topic:%q producer_id:%d %s", fullName(topic), id, more)

	return c.step("PRODUCER {"+text+"}", func(sess *session, cl *client) error {
		text := sess.expand(text)
		m, err := command("PRODUCER", text)
		if err != nil {
			return err
		}

		sess.mu.Lock()
		sess.names[m.(*pulsarpb.CommandProducer).GetProducerName()] = true
		sess.mu.Unlock()

		return cl.sendCommand("PRODUCER", text)
	})
}

// subscribe creates a consumer. kind is the subscription type, and more holds additional fields.
func (c conn) subscribe(id int, topic, name, kind, more string) step {
	return c.cmd("SUBSCRIBE", fmt.Sprintf("topic:%q subscription:%q consumer_id:%d subType:%s %s",
		fullName(topic), name, id, kind, more))
}

// fullName places a short topic name in the scenario's namespace, under its prefix.
func fullName(topic string) string {
	if strings.Contains(topic, "/") {
		return topic
	}

	return "persistent://{ns}/{p}-" + topic
}

// flow grants permits.
func (c conn) flow(id, permits int) step {
	return c.cmd("FLOW", fmt.Sprintf("consumer_id:%d messagePermits:%d", id, permits))
}

// publish pipelines one message per label, with the label as its payload.
func (c conn) publish(id int, labels string) step {
	return c.step("publish "+labels, func(_ *session, cl *client) error {
		for _, label := range strings.Fields(labels) {
			if err := cl.publish(id, label, "", "", []byte(label)); err != nil {
				return err
			}
		}

		return nil
	})
}

// keyed is like publish, with a partition key.
func (c conn) keyed(id int, key, labels string) step {
	return c.step("publish "+key+"="+labels, func(_ *session, cl *client) error {
		for _, label := range strings.Fields(labels) {
			if err := cl.publish(id, label, "", fmt.Sprintf("partition_key:%q", key), []byte(label)); err != nil {
				return err
			}
		}

		return nil
	})
}

// send sends one entry. send and meta override the default fields of the command and the metadata.
func (c conn) send(id int, label, send, meta string) step {
	return c.step(fmt.Sprintf("send %s {%s} {%s}", label, send, meta), func(sess *session, cl *client) error {
		return cl.publish(id, label, sess.expand(send), sess.expand(meta), []byte(label))
	})
}

// batch sends a batch of n messages.
func (c conn) batch(id int, label string, n int, send, meta string) step {
	return c.step(fmt.Sprintf("batch %s of %d {%s} {%s}", label, n, send, meta), func(sess *session, cl *client) error {
		var payload []byte
		for i := range n {
			var err error
			one := &pulsarpb.SingleMessageMetadata{SequenceId: proto.Uint64(uint64(i))}
			if payload, err = wire.AppendSingle(payload, one, []byte(fmt.Sprintf("%s.%d", label, i))); err != nil {
				return err
			}
		}

		return cl.publish(id, label, fmt.Sprintf("num_messages:%d ", n)+sess.expand(send),
			fmt.Sprintf("num_messages_in_batch:%d ", n)+sess.expand(meta), payload)
	})
}

// publish builds and sends an entry. The sequence ID defaults to the producer's next one.
func (c *client) publish(id int, label, send, meta string, payload []byte) error {
	s, m, err := c.entry(id, send, meta)
	if err != nil {
		return err
	}

	entry, err := wire.Build(m, payload)
	if err != nil {
		return err
	}

	return c.send(label, s, entry)
}

// entry builds a SEND command and its message metadata.
func (c *client) entry(id int, send, meta string) (*pulsarpb.CommandSend, *pulsarpb.MessageMetadata, error) {
	s := &pulsarpb.CommandSend{}
	m := &pulsarpb.MessageMetadata{}
	partial := prototext.UnmarshalOptions{AllowPartial: true}
	if err := partial.Unmarshal([]byte(send), s); err != nil {
		return nil, nil, err
	}

	if err := partial.Unmarshal([]byte(meta), m); err != nil {
		return nil, nil, err
	}

	producer := uint64(id)
	s.ProducerId = &producer
	if s.SequenceId == nil {
		s.SequenceId = proto.Uint64(uint64(c.nextSequence[producer]))
	}

	last := max(int64(s.GetSequenceId()), int64(s.GetHighestSequenceId()),
		int64(s.GetSequenceId())+int64(s.GetNumMessages())-1)
	c.nextSequence[producer] = max(c.nextSequence[producer], last+1)
	if m.ProducerName == nil {
		m.ProducerName = proto.String("differ")
	}

	if m.SequenceId == nil {
		m.SequenceId = proto.Uint64(s.GetSequenceId())
	}

	if m.PublishTime == nil {
		c.session.clock++
		m.PublishTime = proto.Uint64(uint64(c.session.clock))
	}

	return s, m, nil
}

// entryBytes sends a SEND whose entry is given in hex.
func (c conn) entryBytes(id int, label, send, text string) step {
	return c.step("send "+label+" {"+send+"} "+text, func(_ *session, cl *client) error {
		s, _, err := cl.entry(id, send, "")
		if err != nil {
			return err
		}

		b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
		if err != nil {
			return err
		}

		return cl.send(label, s, b)
	})
}

// ack acknowledges entries individually and requests a response.
func (c conn) ack(id int, labels string) step {
	return c.ackWith(id, "Individual", labels, "request_id:{r}")
}

// cumulative acknowledges cumulatively and requests a response.
func (c conn) cumulative(id int, label string) step {
	return c.ackWith(id, "Cumulative", label, "request_id:{r}")
}

// ackWith sends an ACK of the given type. In more, {r} stands for the next request ID.
func (c conn) ackWith(id int, kind, labels, more string) step {
	var text strings.Builder
	fmt.Fprintf(&text, "consumer_id:%d ack_type:%s %s", id, kind, more)

	for _, label := range strings.Fields(labels) {
		fmt.Fprintf(&text, " message_id{$%s}", label)
	}

	return c.request("ACK", text.String())
}

// request is like cmd, and replaces {r} with the next request ID.
func (c conn) request(name, text string) step {
	return c.step(name+" {"+text+"}", func(sess *session, cl *client) error {
		return cl.sendCommand(name, strings.ReplaceAll(sess.expand(text), "{r}", fmt.Sprint(cl.requests+1)))
	})
}

// ackBatch acknowledges part of a batch. ackSet lists the words of the bit set of unacknowledged
// messages.
func (c conn) ackBatch(id int, kind, label, ackSet string) step {
	return c.request("ACK", fmt.Sprintf("consumer_id:%d ack_type:%s request_id:{r} message_id{$%s ack_set:[%s]}",
		id, kind, label, strings.ReplaceAll(ackSet, " ", ",")))
}

// redeliver requests redelivery of the labeled entries, or of all if labels is empty.
func (c conn) redeliver(id int, labels string) step {
	var text strings.Builder
	fmt.Fprintf(&text, "consumer_id:%d", id)

	for _, label := range strings.Fields(labels) {
		fmt.Fprintf(&text, " message_ids{$%s}", label)
	}

	return c.cmd("REDELIVER_UNACKNOWLEDGED_MESSAGES", text.String())
}

// seek seeks to a position, given as "$label" or as the fields of a message ID.
func (c conn) seek(id int, position string) step {
	return c.cmd("SEEK", fmt.Sprintf("consumer_id:%d message_id{%s}", id, position))
}

// seekTime seeks to the publish time of the scenario's nth entry, counted from 1.
func (c conn) seekTime(id int, n int) step {
	return c.step(fmt.Sprintf("SEEK to the time of entry %d", n), func(sess *session, cl *client) error {
		return cl.sendCommand("SEEK", fmt.Sprintf("consumer_id:%d message_publish_time:%d", id, sess.start+int64(n)))
	})
}

// lastID requests the last message ID.
func (c conn) lastID(id int) step {
	return c.cmd("GET_LAST_MESSAGE_ID", fmt.Sprintf("consumer_id:%d", id))
}

// stats requests a consumer's statistics.
func (c conn) stats(id int) step { return c.cmd("CONSUMER_STATS", fmt.Sprintf("consumer_id:%d", id)) }

func (c conn) closeConsumer(id int) step {
	return c.cmd("CLOSE_CONSUMER", fmt.Sprintf("consumer_id:%d", id))
}

// unsubscribe deletes the subscription. more holds additional fields.
func (c conn) unsubscribe(id int, more string) step {
	return c.cmd("UNSUBSCRIBE", fmt.Sprintf("consumer_id:%d %s", id, more))
}

func (c conn) closeProducer(id int) step {
	return c.cmd("CLOSE_PRODUCER", fmt.Sprintf("producer_id:%d", id))
}
