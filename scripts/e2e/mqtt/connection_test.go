package mqtt

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
)

// connection collects what a client reports about one MQTT connection.
type connection struct {
	outcome
	t          *testing.T
	id         string
	disconnect func()

	mu       sync.Mutex
	result   *outcome
	messages []message
	closed   bool
}

// open carries out a request and waits for its outcome. The client disconnects when the test ends.
func open(t *testing.T, connect connectFunc, r request) *connection {
	t.Helper()
	c := &connection{t: t, id: r.ID}
	c.disconnect = sync.OnceFunc(connect(t, r, c.report))
	t.Cleanup(c.disconnect)
	c.wait("the broker's responses", func() bool { return c.result != nil })
	c.outcome = *c.result

	return c
}

func (c *connection) report(e event) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case e.Message != nil:
		c.messages = append(c.messages, *e.Message)
	case e.Outcome != nil && c.result == nil:
		c.result = e.Outcome
	case e.Closed:
		c.closed = true
	}
}

// mustSucceed fails the test unless the broker accepted the connection and all messages.
func (c *connection) mustSucceed() *connection {
	c.t.Helper()
	if c.Connack != 0 || c.Error != "" || slices.ContainsFunc(c.Acks, func(code int) bool { return code >= 0x80 }) {
		c.t.Fatalf("client %s failed: %+v", c.id, c.outcome)
	}

	return c
}

// wait waits until cond, which runs under c.mu, returns true.
func (c *connection) wait(what string, cond func() bool) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	for deadline := time.Now().Add(harness.Timeout); !cond(); {
		if time.Now().After(deadline) {
			c.t.Fatalf("client %s timed out waiting for %s; closed: %v, received %d: %.500s",
				c.id, what, c.closed, len(c.messages), fmt.Sprint(c.messages))
		}

		c.mu.Unlock()
		time.Sleep(2 * time.Millisecond)
		c.mu.Lock()
	}
}

// pending returns the number of messages that take has not returned.
func (c *connection) pending() int {
	c.mu.Lock()
	defer c.mu.Unlock()

	return len(c.messages)
}

// take waits for the next n messages and returns them.
func (c *connection) take(n int) (messages []message) {
	c.t.Helper()
	c.wait(fmt.Sprint(n, " messages"), func() bool {
		if len(c.messages) < n {
			return false
		}

		messages, c.messages = c.messages[:n:n], c.messages[n:]

		return true
	})

	return messages
}

// takeUntil waits for a message on a topic and returns those before it.
func (c *connection) takeUntil(topic string) []message {
	c.t.Helper()
	var n int
	c.wait("a message on "+topic, func() bool {
		n = slices.IndexFunc(c.messages, func(m message) bool { return m.Topic == topic })
		return n >= 0
	})

	return c.take(n + 1)[:n]
}

func (c *connection) waitClosed() {
	c.t.Helper()
	c.wait("the broker to close the connection", func() bool { return c.closed })
}

// want compares the printed forms of two values.
func want(t *testing.T, what string, got, want any) {
	t.Helper()
	if g, w := fmt.Sprint(got), fmt.Sprint(want); g != w {
		t.Errorf("%s:\n got %.1500s\nwant %.1500s", what, g, w)
	}
}

// sorted returns the printed forms of messages in an order that does not depend on their arrival.
func sorted(messages ...message) (lines []string) {
	for _, m := range messages {
		lines = append(lines, m.String())
	}

	slices.Sort(lines)

	return lines
}

// numbered returns n messages whose payloads count from first.
func numbered(topic string, qos byte, first, n int) (messages []message) {
	for i := range n {
		messages = append(messages, text(topic, fmt.Sprint(first+i), qos))
	}

	return messages
}
