package gateway

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"time"
)

// An actor runs one step. It has its own user and address. Its connections are closed when the step ends.
type actor struct {
	*site
	ctx   context.Context
	rng   *rand.Rand // Only the step's own goroutine may use it.
	index int
	user  string
	host  string

	running sync.WaitGroup
}

func newActor(ctx context.Context, s *site, index int, st step) *actor {
	return &actor{
		site: s, ctx: ctx, rng: rand.New(rand.NewPCG(st.seed, 0)), index: index,
		user: fmt.Sprint("noisy-", index), host: fmt.Sprint("127.0.1.", index+1),
	}
}

func (a *actor) wait() { a.running.Wait() }

// between returns a number from low to high.
func (a *actor) between(low, high int) int { return low + a.rng.IntN(high-low+1) }

// payload returns size bytes that do not compress.
func (a *actor) payload(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(a.index)}).Read(b) // it never fails
	return b
}

// name returns a name that no other step uses, padded to size bytes.
func (a *actor) name(n, size int) string {
	name := fmt.Sprint("s", a.index, "-", n, "-")
	return name + strings.Repeat("x", max(0, size-len(name)))
}

// parallel starts n goroutines.
func (a *actor) parallel(n int, fn func(i int)) {
	for i := range n {
		a.running.Go(func() { fn(i) })
	}
}

// persist calls fn with a new connection, and retries with another one until fn returns nil or the step ends. The last
// connection stays open.
func (a *actor) persist(listener string, opening script, fn func(c *conn) error) {
	for {
		c, err := a.open(listener, opening)
		if err == nil {
			if err = fn(c); err == nil {
				return
			}

			c.Close()
		}

		if !pause(a.ctx, 500*time.Millisecond) {
			return
		}
	}
}

// A conn is a connection of an actor. It counts the requests and bytes that it sends.
type conn struct {
	net.Conn
	actor *actor
}

// open connects to a listener and runs a script.
func (a *actor) open(listener string, opening script) (*conn, error) {
	nc, err := dialer(a.host).DialContext(a.ctx, "tcp", a.listen[listener])
	if err != nil {
		return nil, err
	}

	_ = nc.(*net.TCPConn).SetLinger(0) // unsent data must not outlive the step
	context.AfterFunc(a.ctx, func() { nc.Close() })
	c := &conn{nc, a}
	for _, request := range opening {
		if err := c.call(request); err != nil {
			c.Close()
			return nil, err
		}
	}

	return c, nil
}

func (c *conn) send(request []byte) error {
	n, err := c.Write(request)
	c.actor.sent.Add(int64(n))
	c.actor.requests.Add(1)
	return err
}

// call sends a request, and reads the start of a response.
func (c *conn) call(request []byte) error {
	if err := c.send(request); err != nil {
		return err
	}

	_, err := c.Read(make([]byte, 512))

	return err
}

// discardResponses reads and discards all further responses in the background.
func (c *conn) discardResponses() {
	c.actor.running.Go(func() { _, _ = io.Copy(io.Discard, c.Conn) }) // the next send reports a failure
}
