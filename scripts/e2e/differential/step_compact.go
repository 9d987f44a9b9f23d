package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// compactTimeout is long because Pulsar runs one compaction at a time.
const compactTimeout = 90 * time.Second

// compact compacts a topic and waits for the result.
func compact(topic string) step {
	path := "/admin/v2/" + strings.Replace(fullName(topic), "://", "/", 1) + "/compaction"

	return step{title: "compact " + topic, do: func(sess *session) error {
		code, _, err := sess.broker.Do("PUT", sess.expand(path), "")
		if err != nil {
			return err
		}

		status := ""
		for end := time.Now().Add(compactTimeout); time.Now().Before(end) && code/100 == 2; time.Sleep(10 * tick) {
			_, body, err := sess.broker.Do("GET", sess.expand(path), "")
			if err != nil {
				return err
			}

			var all any
			if json.Unmarshal([]byte(body), &all) == nil {
				status = find(all, "status")
			}

			if status != "RUNNING" {
				break
			}
		}

		sess.addEvent(&event{stream: "admin", text: fmt.Sprintf("compaction: %d %s", code, status)})

		return nil
	}}
}

// tombstone publishes a null value, which deletes the key.
func (c conn) tombstone(id int, key, label string) step {
	return c.emptyPayload(id, key, label, "null_value:true uncompressed_size:0")
}

// emptyPayload publishes a keyed message without a payload. more holds additional metadata fields.
func (c conn) emptyPayload(id int, key, label, more string) step {
	return c.step(fmt.Sprintf("publish %s=%s without payload {%s}", key, label, more),
		func(_ *session, cl *client) error {
			return cl.publish(id, label, "", fmt.Sprintf("partition_key:%q %s", key, more), nil)
		})
}

// keyedBatch publishes a batch with one message per key. A leading "-" makes the value null, and
// "_" means no key.
func (c conn) keyedBatch(id int, label, keys string) step {
	return c.step(fmt.Sprintf("batch %s of %s", label, keys), func(_ *session, cl *client) error {
		var payload []byte
		all := strings.Fields(keys)
		for i, key := range all {
			one := &pulsarpb.SingleMessageMetadata{SequenceId: proto.Uint64(uint64(i))}
			value := []byte(fmt.Sprintf("%s.%d", label, i))
			name, null := strings.CutPrefix(key, "-")
			if null {
				one.NullValue = proto.Bool(true)
				value = nil
			}

			if name != "_" {
				one.PartitionKey = &name
			}

			var err error
			if payload, err = wire.AppendSingle(payload, one, value); err != nil {
				return err
			}
		}

		n := len(all)

		return cl.publish(id, label, fmt.Sprintf("num_messages:%d", n),
			fmt.Sprintf("num_messages_in_batch:%d", n), payload)
	})
}

// compactedTo describes the messages in an entry that compaction has rewritten, or returns "" if it
// cannot be decoded.
func compactedTo(entry []byte) string {
	var left []string
	err := wire.Unpack(entry, frameLimit, func(s wire.SingleMessage) error {
		one := string(s.Payload)
		if s.HasKey {
			one = string(s.Key) + "=" + one
		}

		if s.NullValue {
			one += " null"
		}

		if s.CompactedOut {
			one += " out"
		}

		left = append(left, one)

		return nil
	})
	if err != nil {
		return ""
	}

	return " to [" + strings.Join(left, ", ") + "]"
}
