package websocket_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
	"wayside/edge/edgetest"
	"wayside/edge/inproc"
	"wayside/edge/memory"
	"wayside/edge/topic"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// The tests run in synctest bubbles, over connections without buffers. A client that does not read
// therefore blocks the server's next write.

const topicPath = "persistent/public/default/t"

// pipeListener is a listener for in-memory connections.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	close  func()
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { l.close(); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 80} }

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.text.String()
}

// site is a broker with a data listener.
type site struct {
	*admintest.Server
	t        *testing.T
	store    *edgetest.MemStore
	listener *pipeListener
	log      logBuffer
}

// run calls test with a new site. It then checks that closing the server releases all buffers.
func run(t *testing.T, test func(*testing.T, *site), change ...func(*admin.Options, *broker.Options)) {
	synctest.Test(t, func(t *testing.T) {
		l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
		l.close = sync.OnceFunc(func() { close(l.closed) })
		s := &site{t: t, listener: l}
		s.Server, s.store = admintest.NewServer(t, append(change, func(o *admin.Options, _ *broker.Options) {
			o.DataListener = l
			o.Logger = slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		})...)
		go s.Serve(context.Background())
		t.Cleanup(func() {
			if err := s.Close(context.Background()); err != nil {
				t.Error(err)
			}

			synctest.Wait()
			if publish, read := s.used(memory.PoolPublish), s.used(memory.PoolRead); publish != 0 || read != 0 {
				t.Errorf("%d bytes of publish memory and %d of read memory are still leased", publish, read)
			}

			if t.Failed() {
				t.Log(s.log.String())
			}
		})
		test(t, s)
	})
}

func (s *site) used(pool memory.Pool) int64 {
	used, _ := s.Broker.Memory().Usage(pool)
	return used
}

// admin sends a request about the topic t.
func (s *site) admin(method, suffix, body string) {
	s.t.Helper()
	admintest.MustDo(s.t, s.Server, method, admintest.TopicPath+suffix, body, http.StatusNoContent)
}

func (s *site) topic() *topic.Topic { return admintest.OpenTopic(s.t, s.Server, "t") }

// publishEntry stores an entry as a Pulsar client would.
func (s *site) publishEntry(data string) {
	s.t.Helper()
	p, err := inproc.NewProducer(s.t.Context(), s.Broker, s.topic(), edge.ProducerOptions{},
		inproc.Peer{Role: edge.SystemPrincipal})
	must(s.t, err)
	defer p.Close()

	m, err := p.NewMessage([]byte(data))
	must(s.t, err)
	_, err = p.Publish(s.t.Context(), m)
	must(s.t, err)
}

// publishBatch stores one compressed batch.
func (s *site) publishBatch(payloads ...string) {
	s.t.Helper()
	var plain []byte
	for _, p := range payloads {
		plain, _ = wire.AppendSingle(plain, &pulsarpb.SingleMessageMetadata{}, []byte(p))
	}

	s.publishEntry(admintest.Entry(s.t, admintest.Zlib(s.t, plain), func(m *pulsarpb.MessageMetadata) {
		m.NumMessagesInBatch = new(int32(len(payloads)))
		m.UncompressedSize = new(uint32(len(plain)))
		m.Compression = pulsarpb.CompressionType_ZLIB.Enum()
	}))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// reply is any message from the server.
type reply struct {
	Result, ErrorMsg, Context, MessageID, Key, EventTime string

	Payload         []byte
	Properties      map[string]string
	RedeliveryCount int
	EndOfTopic      *bool
}

type client struct {
	t       *testing.T
	ws      *websocket.Conn
	socket  net.Conn
	replies chan reply // closed when err is set
	err     error
}

// tryDial returns a client that does not read yet, or the HTTP status of the refusal.
func (s *site) tryDial(path string) (*client, int) {
	s.t.Helper()
	ours, theirs := net.Pipe()
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			s.listener.conns <- theirs
			return ours, nil
		},
	}
	ws, response, err := websocket.Dial(s.t.Context(), "ws://localhost/ws/v2/"+path,
		&websocket.DialOptions{HTTPClient: &http.Client{Transport: transport}})
	if response == nil {
		s.t.Fatal(err)
	}

	if err != nil {
		return nil, response.StatusCode
	}

	ws.SetReadLimit(-1)
	s.t.Cleanup(func() { ws.CloseNow() })

	return &client{t: s.t, ws: ws, socket: ours, replies: make(chan reply, 2000)}, response.StatusCode
}

func (s *site) dialSilent(path string) *client {
	s.t.Helper()
	c, status := s.tryDial(path)
	if c == nil {
		s.t.Fatalf("%s: status %d", path, status)
	}

	return c
}

func (s *site) dial(path string) *client {
	s.t.Helper()
	c := s.dialSilent(path)
	go func() {
		defer close(c.replies)

		for {
			var text []byte
			var r reply
			if _, text, c.err = c.ws.Read(context.Background()); c.err == nil {
				c.err = json.Unmarshal(text, &r)
			}

			if c.err != nil {
				return
			}

			c.replies <- r
		}
	}()

	return c
}

func (s *site) producer(query string) *client {
	s.t.Helper()
	return s.dial("producer/" + topicPath + "?" + query)
}
func (s *site) consumer(query string) *client {
	s.t.Helper()
	return s.dial("consumer/" + topicPath + "/s?" + query)
}
func (s *site) reader(query string) *client {
	s.t.Helper()
	return s.dial("reader/" + topicPath + "?" + query)
}

func (c *client) send(format string, args ...any) {
	c.t.Helper()
	must(c.t, c.ws.Write(context.Background(), websocket.MessageText, fmt.Appendf(nil, format, args...)))
}

func (c *client) sendPayloads(payloads ...string) {
	c.t.Helper()

	for _, p := range payloads {
		c.send(`{"payload":%q,"context":%.20q}`, base64.StdEncoding.EncodeToString([]byte(p)), p)
	}
}

// publish returns the message IDs.
func (c *client) publish(payloads ...string) (ids []string) {
	c.t.Helper()

	for _, p := range payloads {
		c.sendPayloads(p)
		ids = append(ids, c.expectResult("ok").MessageID)
	}

	return ids
}

func (c *client) ack(messages ...reply) {
	c.t.Helper()

	for _, m := range messages {
		c.send(`{"messageId":%q}`, m.MessageID)
	}

	synctest.Wait()
}

func (c *client) nack(m reply) { c.send(`{"type":"negativeAcknowledge","messageId":%q}`, m.MessageID) }

func (c *client) next() reply {
	c.t.Helper()

	select {
	case r, ok := <-c.replies:
		if !ok {
			c.t.Fatalf("connection closed: %v", c.err)
		}

		return r
	case <-time.After(10 * time.Second):
		c.t.Fatal("no message")
		return reply{}
	}
}

func (c *client) expectResult(want string) reply {
	c.t.Helper()
	r := c.next()
	if r.Result != want {
		c.t.Fatalf("got %+v, want the result %s", r, want)
	}

	return r
}

// expect receives exactly the given payloads.
func (c *client) expect(payloads ...string) (got []reply) {
	c.t.Helper()

	for _, want := range payloads {
		r := c.next()
		if string(r.Payload) != want {
			c.t.Fatalf("got payload %.40q, want %.40q", r.Payload, want)
		}

		got = append(got, r)
	}

	synctest.Wait()

	select {
	case r, ok := <-c.replies:
		c.t.Fatalf("unexpected message %.200v (open: %t)", fmt.Sprintf("%+v", r), ok)
	default:
	}

	return got
}

func (c *client) expectClose(want websocket.StatusCode) {
	c.t.Helper()

	select {
	case r, ok := <-c.replies:
		if ok {
			c.t.Fatalf("got %+v, want the close code %d", r, want)
		}
	case <-time.After(10 * time.Minute):
		c.t.Fatal("the connection stays open")
	}

	if websocket.CloseStatus(c.err) != want {
		c.t.Fatalf("closed with %v, want the code %d", c.err, want)
	}
}

func numbers(n int) (all []string) {
	for i := range n {
		all = append(all, strconv.Itoa(i))
	}

	return all
}
