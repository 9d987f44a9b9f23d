package uplink

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// site is a device: the program as it is shipped, with all its own times, a sensor that never
// stops, and a way of its own to the cloud.
type site struct {
	t             *testing.T
	name          string
	cloud         string // URL around the proxy
	proxy         *wiretest.Proxy
	rng           *rand.Rand
	listen, admin string
	route         string // more options of the route, as YAML
	args          []string
	log           *os.File
	life          *exec.Cmd
	ended         chan error    // how the life has ended
	quiet         chan struct{} // closed when the sensor shall stop
	sent          chan int      // how many it has sent, once all have receipts

	mu      sync.Mutex
	wanted  func(sequence uint64) bool // guarded by mu
	arrived chan time.Time             // when a wanted receipt came
}

// topic is that of a site, here and in the cloud.
const siteTopic = "in"

// waysToCloud are those that scripts/e2e/uplink/run has made, apart from each other.
func waysToCloud() []string { return strings.Fields(os.Getenv("WAYSIDE_PULSAR_SITES")) }

// startWay puts a proxy into one of them that knows frames.
func startWay(t *testing.T, way string, watch func(wiretest.Direction, []byte)) *wiretest.Proxy {
	t.Helper()
	target, listen, _ := strings.Cut(way, "=")
	p, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: target, Listen: listen, Mute: true, Watch: watch})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// sites makes one for each of them.
func sites(t *testing.T) []*site {
	binary, ways := os.Getenv("WAYSIDE_BINARY"), waysToCloud()
	if binary == "" {
		t.Skip("WAYSIDE_BINARY names no program: scripts/e2e/uplink/run builds it")
	}
	all, stamp := make([]*site, len(ways)), time.Now().UnixMilli()
	for i, way := range ways {
		s := &site{t: t, name: fmt.Sprintf("site-%d-%d", stamp, i), cloud: os.Getenv("WAYSIDE_PULSAR"), listen: freeAddress(t), admin: freeAddress(t),
			rng: rand.New(rand.NewPCG(seedOf(t), uint64(i))), quiet: make(chan struct{}), sent: make(chan int, 1), arrived: make(chan time.Time, 1)}
		s.proxy = startWay(t, way, s.watch)
		s.configure(binary)
		all[i] = s
	}
	return all
}

func (s *site) configure(binary string) {
	dir := s.t.TempDir()
	config := fmt.Sprintf("edge: {id: %s}\ntopics: {deduplication: true}\nuplink:\n  url: pulsar://%s\n  routes:\n    - {from: %s, to: \"{edge}\", %s}\n",
		s.name, s.proxy.Addr(), siteTopic, s.route)
	err := os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600)
	if err == nil {
		s.log, err = os.Create(filepath.Join(dir, "log"))
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { s.log.Close() })
	s.args = []string{binary, "serve", "-c", filepath.Join(dir, "config"), "--data", filepath.Join(dir, "data"), "--listen", s.listen, "--admin", s.admin}
}

// begin starts everything that belongs to a site. The cloud throws away what nobody wants, so
// somebody does.
func (s *site) begin(ctx context.Context, pause time.Duration) error {
	c, err := quietClient(s.cloud, true)
	if err != nil {
		return err
	}
	defer c.Close()
	held, err := c.Subscribe(pulsar.ConsumerOptions{Topic: s.name, SubscriptionName: "hold", SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest})
	if err != nil {
		return err
	}
	held.Close()
	if err := s.revive(ctx); err != nil {
		return err
	}
	go s.publish(ctx, pause)
	return nil
}

func (s *site) revive(ctx context.Context) error {
	s.life = exec.Command(s.args[0], s.args[1:]...)
	s.life.Stderr = s.log
	if err := s.life.Start(); err != nil {
		return err
	}
	life, ended := s.life, make(chan error, 1)
	s.ended = ended
	go func() { ended <- life.Wait() }()
	s.t.Cleanup(func() { life.Process.Kill() }) // of a test that has failed; one that has ended is not touched
	defer http.DefaultClient.CloseIdleConnections()
	for {
		answer, err := http.Get("http://" + s.admin + "/healthz")
		if err == nil {
			answer.Body.Close()
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case how := <-ended:
			said, err := os.ReadFile(s.log.Name())
			ended <- how
			return errors.Join(fmt.Errorf("%s has not started (%v): %s", s.name, how, said[max(0, len(said)-500):]), err)
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

func (s *site) end(how os.Signal) error {
	if err := s.life.Process.Signal(how); err != nil {
		return err
	}
	if err := <-s.ended; how != os.Kill {
		return err
	}
	return nil
}

// publish sends some ten numbered messages after each pause, until it shall be quiet.
func (s *site) publish(ctx context.Context, pause time.Duration) {
	c, err := quietClient("pulsar://"+s.listen, false)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer c.Close()
	var p pulsar.Producer
	if err := retry(ctx, func() (err error) {
		p, err = c.CreateProducer(pulsar.ProducerOptions{Topic: siteTopic, Name: "sensor", SendTimeout: -1, MaxPendingMessages: 2000, DisableBatching: true})
		return err
	}); err != nil {
		s.t.Error(err)
		return
	}
	defer p.Close()
	var confirmed sync.WaitGroup
	rng, n := rand.New(rand.NewPCG(1, 2)), 0
	for {
		select {
		case <-time.After(pause/2 + rand.N(pause)):
		case <-ctx.Done():
			return
		case <-s.quiet:
			confirmed.Wait()
			s.sent <- n
			return
		}
		for range 1 + rng.IntN(20) {
			confirmed.Add(1)
			p.SendAsync(ctx, numbered{siteTopic, n}.message(), func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				if err != nil && ctx.Err() == nil {
					s.t.Errorf("%s: %v", s.name, err)
				}
				confirmed.Done()
			})
			n++
		}
	}
}

// watch sees each frame that has passed the proxy.
func (s *site) watch(_ wiretest.Direction, frame []byte) {
	f, err := wire.SplitFrame(frame)
	if err != nil || f.Type != pulsarpb.BaseCommand_SEND_RECEIPT {
		return
	}
	c, err := wire.Decode(f.CommandBytes)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wanted != nil && s.wanted(c.SendReceipt.GetSequenceId()) {
		s.wanted = nil
		s.arrived <- time.Now()
	}
}

func anyReceipt(uint64) bool { return true }

// resumes says how long it takes until a receipt passes that is wanted.
func (s *site) resumes(wanted func(sequence uint64) bool, most time.Duration) (time.Duration, error) {
	begin := time.Now()
	s.mu.Lock()
	s.wanted = wanted
	s.mu.Unlock()
	select {
	case at := <-s.arrived:
		return at.Sub(begin), nil
	case <-time.After(most):
		return 0, fmt.Errorf("%s: no receipt within %v", s.name, most)
	}
}

// compare ends a site and holds the cloud against what its sensor has sent.
func (s *site) compare(ctx context.Context) (tally, error) {
	n, err := s.stopSensor(ctx)
	if err != nil {
		return tally{}, err
	}
	return s.compareSent(ctx, n)
}

// stopSensor returns how many messages were published, once all are acknowledged.
func (s *site) stopSensor(ctx context.Context) (int, error) {
	close(s.quiet)
	select {
	case n := <-s.sent:
		return n, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("%s: the sensor has no receipts: %w", s.name, ctx.Err())
	}
}

// compareSent compares the cloud topic with the first n messages and stops the broker.
func (s *site) compareSent(ctx context.Context, n int) (tally, error) {
	c, err := quietClient(s.cloud, true)
	if err != nil {
		return tally{}, err
	}
	defer c.Close()
	got, err := compare(ctx, c, s.name, siteTopic, n)
	return got, errors.Join(err, s.end(os.Interrupt))
}
