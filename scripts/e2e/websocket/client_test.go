package websocket

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/protobuf/proto"

	"wayside/scripts/e2e/harness"
	"wayside/wire/pulsarpb"
)

// quietTime is how long a client waits before it records that nothing has arrived.
const quietTime = time.Second

// session runs a scenario against one broker and records the responses that its clients receive.
type session struct {
	harness.Endpoint
	t     *testing.T
	topic string // the local name
	lines []string
}

var (
	publishTime = regexp.MustCompile(`"publishTime":"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,3})?Z"`)
	errorText   = regexp.MustCompile(`"errorMsg":"(\\.|[^"])+"`)
	originID    = regexp.MustCompile(`"(ORIGIN_MESSAGE_ID\w*)":"\d+:`)
)

// record adds a line without the parts that may differ: times, error texts, names and ledger IDs.
func (s *session) record(format string, args ...any) {
	line := strings.ReplaceAll(fmt.Sprintf(format, args...), s.topic, "TOPIC")
	line = publishTime.ReplaceAllString(line, `"publishTime":"TIME"`)
	line = errorText.ReplaceAllString(line, `"errorMsg":"TEXT"`)
	s.lines = append(s.lines, originID.ReplaceAllString(line, `"$1":"LEDGER:`))
}

type client struct {
	s        *session
	ws       *websocket.Conn
	messages chan []byte // closed when err is set
	err      error
}

// dial connects to an endpoint of the session's topic. It returns nil if that is refused.
func (s *session) dial(kind, suffix string) *client {
	url := fmt.Sprintf("%s/ws/v2/%s/persistent/public/default/%s%s", s.AdminURL, kind, s.topic, suffix)
	ws, response, err := websocket.Dial(s.t.Context(), url, nil)
	if response == nil {
		s.t.Fatal(err)
	}

	if err != nil {
		s.record("%s%s: status %d", kind, suffix, response.StatusCode)
		return nil
	}

	ws.SetReadLimit(-1)
	s.t.Cleanup(func() { ws.CloseNow() })
	c := &client{s: s, ws: ws, messages: make(chan []byte, 100)}
	go func() {
		defer close(c.messages)

		for c.err == nil {
			var text []byte
			if _, text, c.err = ws.Read(context.Background()); c.err == nil {
				c.messages <- text
			}
		}
	}()

	return c
}

func (c *client) send(format string, args ...any) {
	c.ws.Write(c.s.t.Context(), websocket.MessageText, fmt.Appendf(nil, format, args...)) // receive reports a failure
}

// receive records the next event and returns its message ID, if it has one.
func (c *client) receive(timeout time.Duration) string {
	select {
	case text, ok := <-c.messages:
		if !ok {
			c.s.record("closed with %d", websocket.CloseStatus(c.err))
			return ""
		}

		var fields map[string]any
		harness.Must(c.s.t, json.Unmarshal(text, &fields))
		id, ok := fields["messageId"].(string)
		if ok {
			fields["messageId"] = c.describeID(id)
		}

		sorted, _ := json.Marshal(fields)
		c.s.record("%s", sorted)

		return id
	case <-time.After(timeout):
		c.s.record("nothing")
		return ""
	}
}

// describeID returns the encoded message ID in hexadecimal, with a stored entry's ledger ID set to 0.
func (c *client) describeID(id string) string {
	var m pulsarpb.MessageIdData
	data, err := base64.StdEncoding.DecodeString(id)
	harness.Must(c.s.t, err)
	harness.Must(c.s.t, proto.Unmarshal(data, &m))
	if int64(m.GetLedgerId()) >= 0 {
		m.LedgerId = new(uint64(0))
	}

	data, _ = proto.Marshal(&m)

	return fmt.Sprintf("%x", data)
}

func (c *client) take(n int) (ids []string) {
	for range n {
		ids = append(ids, c.receive(harness.Timeout))
	}

	return ids
}

func (c *client) quiet() { c.receive(quietTime) }

func (c *client) exchange(messages ...string) {
	for _, m := range messages {
		c.send("%s", m)
		c.take(1)
	}
}

func (c *client) publish(payloads ...string) {
	for _, p := range payloads {
		c.exchange(fmt.Sprintf(`{"payload":%q}`, base64.StdEncoding.EncodeToString([]byte(p))))
	}
}

func (c *client) ack(ids ...string) {
	for _, id := range ids {
		c.send(`{"messageId":%q}`, id)
	}
}

func (c *client) nack(id string) { c.send(`{"type":"negativeAcknowledge","messageId":%q}`, id) }

// close leaves Pulsar's proxy the time to flush acknowledgements and to detach from the topic.
func (c *client) close() {
	c.quiet()
	c.ws.Close(websocket.StatusNormalClosure, "")
	time.Sleep(quietTime)
}
