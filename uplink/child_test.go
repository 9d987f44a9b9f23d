package uplink

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"go.uber.org/goleak"

	"wayside/boltstore"
	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/memory"
	"wayside/edge/pulsar"
	"wayside/uplink/internal/plan"
)

// childVariable holds a childConfig where the test binary is to be a broker.
const childVariable = "WAYSIDE_UPLINK_CHILD"

func TestMain(m *testing.M) {
	if config := os.Getenv(childVariable); config != "" {
		if err := runChild(config); err != nil {
			fmt.Fprintln(os.Stderr, "child:", err)
			os.Exit(1)
		}
		return
	}
	// The client's consumer, closed when it had just been connected, waits for ever to say so.
	goleak.VerifyTestMain(m, goleak.IgnoreTopFunction("github.com/apache/pulsar-client-go/pulsar.(*partitionConsumer).grabConn.func1"))
}

// childConfig is what a life of the broker under test differs in.
type childConfig struct {
	Data, Listen  string
	URL, Listener string
	Routes        []Route
	Downlinks     []Downlink
	Fault         bool          // no plan is kept
	Messages      int           // of a batch
	Bytes         int           // of a batch
	Memory        time.Duration // of the cloud, 0 for the default
	Quota         int64         // bytes, beyond which the oldest messages give way; 0 for the default
	Budget        int64
	Clock         string // file that holds the time, "" for the true one
	Inherits      bool   // the listener, from whoever starts it

	listener *os.File
}

// now is the time by a clock that the test sets.
func (c *childConfig) now() time.Time {
	if c.Clock == "" {
		return time.Now()
	}
	var t time.Time
	text, err := os.ReadFile(c.Clock)
	if err = errors.Join(err, t.UnmarshalText(text)); err != nil {
		panic(err)
	}
	return t
}

// childOptions are the uplink's with all times scaled down.
func (c *childConfig) options() Options {
	o := DefaultOptions()
	o.URL, o.Listener, o.Routes, o.EdgeID = c.URL, c.Listener, c.Routes, "edge-under-test"
	o.Downlinks = c.Downlinks
	if c.Messages > 0 {
		o.BatchMessages, o.BatchBytes = c.Messages, c.Bytes
	}
	o.ReceiptTimeout = 2 * time.Second
	o.ConnectTimeout, o.OperationTimeout, o.KeepAlive = time.Second, 2*time.Second, 2*time.Second
	o.BackoffMin, o.BackoffMax, o.RefusedBackoffMax = 50*time.Millisecond, 500*time.Millisecond, 2*time.Second
	o.ReconnectWindow = 2 * time.Second
	o.IdleTimeout, o.GapInterval = 2*time.Second, 300*time.Millisecond
	if c.Memory > 0 {
		o.DedupWindow = c.Memory
	}
	o.Clock, o.Descriptors, o.DataCap.Monthly = c.now, visitDescriptors, c.Budget
	return o
}

// runChild is a broker with an uplink, up to the end of its standard input.
func runChild(config string) error {
	var c childConfig
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	o := c.options()
	o.Logger = log
	so := boltstore.DefaultOptions()
	so.Path, so.Logger, so.SaveInterval = c.Data, log, 100*time.Millisecond
	if c.Quota > 0 {
		so.Quota = c.Quota
	}
	store, err := boltstore.Open(so)
	if err != nil {
		return err
	}
	o.Store = store
	up, err := New(o)
	if err != nil {
		return err
	}
	bo := broker.DefaultOptions()
	bo.Logger, bo.Deduplication, bo.AutoCreateNamespaces, bo.OnCreate, bo.SystemSubscription = log, true, true, up.InitialSubscriptions, up.SystemSubscription
	bo.Memory = memory.NewLimiter(32 << 20)
	if c.Quota > 0 {
		bo.WhenFull, bo.MaintenanceInterval = broker.FullDropOldest, 50*time.Millisecond
	}
	var disk edge.Store = store
	if c.Fault {
		disk = planlessStore{store}
	}
	broker, err := broker.New(disk, bo)
	if err != nil {
		return err
	}
	po := pulsar.DefaultOptions()
	po.Logger = log
	server, err := pulsar.New(broker, po)
	if err != nil {
		return err
	}
	listener, err := c.listen()
	if err != nil {
		return err
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	up.Start(broker)
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	err = errors.Join(server.Close(ctx), up.Close(ctx), broker.Close(ctx), store.Close())
	<-served
	return err
}

func (c *childConfig) listen() (net.Listener, error) {
	if c.Inherits {
		return net.FileListener(os.NewFile(3, "listener"))
	}
	return net.Listen("tcp", c.Listen)
}

// child is a running life.
type child struct {
	cmd   *exec.Cmd
	stdin io.WriteCloser
	ended chan error
}

// startChild runs a broker and waits until it serves. Its log goes to out.
func startChild(c childConfig, out *os.File) (*child, error) {
	config, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(os.Args[0], "-test.run=^$")
	cmd.Env = append(os.Environ(), childVariable+"="+string(config))
	cmd.Stderr = out
	if c.Inherits {
		cmd.ExtraFiles = []*os.File{c.listener}
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(stdout, make([]byte, len("ready\n"))); err != nil {
		return nil, fmt.Errorf("child did not come up: %w", errors.Join(err, cmd.Wait()))
	}
	k := &child{cmd: cmd, stdin: stdin, ended: make(chan error, 1)}
	go func() { k.ended <- cmd.Wait() }()
	return k, nil
}

// kill ends it as a power cut ends a process.
func (k *child) kill() error {
	if err := k.cmd.Process.Kill(); err != nil {
		return err
	}
	<-k.ended
	return nil
}

// stop ends it cleanly.
func (k *child) stop() error {
	k.stdin.Close()
	return <-k.ended
}

// planlessStore loses the open segments of every plan that it loads. The tests must notice that.
type planlessStore struct{ edge.Store }

type planlessLog struct{ edge.Log }

func (s planlessStore) OpenLog(name edge.TopicName, reserved []string) (edge.Log, error) {
	l, err := s.Store.OpenLog(name, reserved)
	if err != nil {
		return nil, err
	}
	return planlessLog{l}, nil
}

func (l planlessLog) Cursors() (map[string]edge.CursorState, error) {
	cursors, err := l.Log.Cursors()
	for name, state := range cursors {
		if p, err := plan.Decode(state.Attachment); err == nil && len(state.Attachment) > 0 {
			next := p.Next
			p.Commit(math.MaxInt64)
			p.Next = next
			state.Attachment = p.Encode()
			cursors[name] = state
		}
	}
	return cursors, err
}
