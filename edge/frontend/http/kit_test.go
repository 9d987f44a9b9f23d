package http_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/memory"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// patience bounds every wait for something that must happen.
const patience = 20 * time.Second

// rig is a server with an admin and a data listener.
type rig struct {
	*admintest.Server
	t           *testing.T
	store       *edgetest.MemStore
	admin, data string // addresses
}

func newRig(t *testing.T, change ...func(*admin.Options, *broker.Options)) *rig {
	t.Helper()
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}

		return l
	}
	adminListener := listen()
	dataListener := listen()
	server, store := admintest.NewServer(t, append(change, func(o *admin.Options, _ *broker.Options) {
		o.Listener = adminListener
		o.DataListener = dataListener
	})...)
	served := make(chan error, 1)
	go func() { served <- server.Serve(context.Background()) }()
	r := &rig{server, t, store, adminListener.Addr().String(), dataListener.Addr().String()}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()

		if err := errors.Join(server.Close(ctx), <-served); err != nil {
			t.Error(err)
		}

		r.await("publish memory to be released", func() bool { return r.publishMemory() == 0 })
	})

	return r
}

func (r *rig) publishMemory() int64 {
	used, _ := r.Broker.Memory().Usage(memory.PoolPublish)
	return used
}

func (r *rig) await(what string, reached func() bool) {
	r.t.Helper()

	for end := time.Now().Add(patience); !reached(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			r.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// client is a connection on which a test writes requests by hand.
type client struct {
	net.Conn
	t      *testing.T
	reader *bufio.Reader
}

// begin sends the header of a request. length is the declared length of its body, or -1 for chunks.
func (r *rig) begin(address, method, path string, length int, header ...string) *client {
	r.t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		r.t.Fatal(err)
	}

	r.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(patience))
	lines := append([]string{method + " " + path + " HTTP/1.1", fmt.Sprint("Content-Length: ", length)}, header...)
	if length < 0 {
		lines[1] = "Transfer-Encoding: chunked"
	}

	if !strings.Contains(strings.Join(header, ""), "Host:") {
		lines = append(lines, "Host: "+address)
	}

	c := &client{conn, r.t, bufio.NewReader(conn)}

	return c.send(strings.Join(lines, "\r\n") + "\r\n\r\n")
}

// send ignores errors, because the server may respond before it has read everything.
func (c *client) send(data string) *client {
	io.WriteString(c, data)
	return c
}

// expect reads a response, which must have the status and contain the text, and closes c.
func (c *client) expect(status int, text string) http.Header {
	c.t.Helper()
	defer c.Close()

	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		c.t.Fatalf("read response: %v, want status %d", err, status)
	}

	body, _ := io.ReadAll(response.Body)
	if response.StatusCode != status || !strings.Contains(string(body), text) {
		c.t.Errorf("response = %d %.300s, want %d with %q", response.StatusCode, body, status, text)
	}

	return response.Header
}

// post sends a complete request to the data listener.
func (r *rig) post(path, body string, header ...string) *client {
	r.t.Helper()
	return r.begin(r.data, "POST", path, len(body), header...).send(body)
}

// configure makes a change through the admin API.
func (r *rig) configure(method, path, body string, header ...string) {
	r.t.Helper()
	r.begin(r.admin, method, path, len(body), header...).send(body).expect(http.StatusNoContent, "")
}

type storedMessage struct {
	*pulsarpb.MessageMetadata
	payload string
}

// stored returns the messages of a topic, of which there must be n, with verified checksums.
func (r *rig) stored(name string, n int) (all []storedMessage) {
	r.t.Helper()
	topic := admintest.OpenTopic(r.t, r.Server, name)
	parsed, _ := edge.ParseTopicName(name)
	var entries int64
	for _, summary := range r.Broker.Summaries() {
		if summary.Name == parsed {
			entries = summary.Entries
		}
	}

	if entries != int64(n) {
		r.t.Fatalf("%s has %d entries, want %d", name, entries, n)
	}

	if n == 0 {
		return nil
	}

	_, receiver := admintest.Subscribe(r.t, topic, edge.SubscribeOptions{
		Name:    "stored",
		Durable: true,
		Initial: edge.InitialEarliest,
	}, n)
	for _, d := range receiver.Deliveries {
		data := d.Entry.Data
		if _, err := wire.ParseMessage(data); err != nil {
			r.t.Fatal(err)
		}

		m := storedMessage{MessageMetadata: new(pulsarpb.MessageMetadata)}
		end := 10 + binary.BigEndian.Uint32(data[6:])
		if err := proto.Unmarshal(data[10:end], m.MessageMetadata); err != nil {
			r.t.Fatal(err)
		}

		m.payload = string(data[end:])
		all = append(all, m)
	}

	return all
}

func (r *rig) metric(name string) int {
	value, _ := admintest.MetricValue(admintest.Scrape(r.t, r.Server)[name])
	return int(value)
}

// tokenIsRole authenticates a bearer token as the role of the same name.
type tokenIsRole struct{ edge.Authenticator }

func (tokenIsRole) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	if c.Method == "" {
		return edge.Identity{}, errors.New("no credentials")
	}

	return edge.Identity{Method: c.Method, Role: string(c.Data)}, nil
}
