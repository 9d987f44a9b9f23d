package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const (
	backlogTopic   = "bench-backlog"
	smallBacklog   = 10_000           // backlog of the reference broker, in messages
	backlogRounds  = 15               // each round publishes to both brokers for a second
	reclaimTimeout = 30 * time.Second // deadline for reclaiming disk space
	emptyStore     = 512 << 20        // maximum size of an empty store, in bytes
)

func retainedBacklogTopic() topic { return topic{name: backlogTopic, subscriptions: []string{"keep"}} }

// A backlogRun is one run of the backlog benchmark.
type backlogRun struct {
	peer     *peer
	driver   *pulsarDriver
	size     int
	numbered int           // initial messages, which carry their sequence number
	count    int           // all published messages
	peak     *atomic.Int64 // peak anonymous memory of the current step, in bytes
}

// backlog builds a large backlog on a broker in a memory cgroup, kills the broker, restarts it with
// a cold page cache and consumes the backlog. It prints the memory, disk space and duration of each
// step.
func backlog(args []string) error {
	f := flag.NewFlagSet("backlog", flag.ExitOnError)
	wayside := f.String("wayside", "", "`path` of the wayside binary")
	data := f.String("data", "", "data `directory` (default: a temporary one)")
	gigabytes := f.Float64("gb", 10, "total payload of the backlog in GB")
	size := f.Int("size", 1000, "payload size in bytes")
	limit := f.Int64("cgroup", 192<<20, "memory limit of the broker's cgroup in `bytes`")
	if err := f.Parse(args); err != nil {
		return err
	}

	dir, cleanup, err := dataDir(*data)
	if err != nil {
		return err
	}
	defer cleanup()

	group, err := newCgroup(*limit)
	if err != nil {
		fmt.Printf("cannot create a memory cgroup; the limit is not enforced: %v\n", err)
	} else {
		fmt.Printf("memory cgroup of %.0f MiB\n", mib(*limit))
	}
	defer group.remove()

	fmt.Println(fileSystem(dir))
	// The broker must leave part of the default cgroup to the page cache.
	settings := []string{"--set", "storage.quota=64GiB"}
	p, d, err := startWayside(group.wrap([]string{*wayside}), dir, "deep", settings...)
	if err != nil {
		return err
	}
	defer p.stop()

	shallow, sd, err := startWayside([]string{*wayside}, dir, "shallow", settings...)
	if err != nil {
		return err
	}
	defer shallow.stop()

	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	b := &backlogRun{peer: p, driver: d, size: *size, numbered: int(*gigabytes * 1e9 / float64(*size))}
	b.peak = watchPeak(ctx, &watching, p)
	if err := fill(sd, retainedBacklogTopic(), smallBacklog, b.size); err != nil {
		return err
	}

	return b.run(sd)
}

func (b *backlogRun) run(shallow *pulsarDriver) error {
	for _, step := range []struct {
		name string
		do   func() (string, error)
	}{
		{"publish", b.publish},
		{"latency", func() (string, error) { return b.latency(shallow) }},
		{"restart", b.restart},
		{"consume", b.consume},
		{"trim", b.trim},
	} {
		b.peak.Store(0)
		summary, err := step.do()
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}

		fmt.Printf("%-8s %s; peak anonymous memory %.1f MiB, files %.0f MB\n",
			step.name, summary, mib(b.peak.Load()), float64(diskUse(b.peer.dir))/1e6)
	}

	return nil
}

// fill publishes count numbered messages in batches. The topic's subscriptions retain them.
func fill(d *pulsarDriver, t topic, count, size int) error {
	if err := d.prepare(t); err != nil {
		return err
	}

	p, err := d.open(t, 100)
	if err != nil {
		return err
	}
	defer p.close()

	text := payloads(size)
	var failed atomic.Int64
	for i := range count {
		data := slices.Clone(text[i%len(text)])
		binary.BigEndian.PutUint64(data, uint64(i))
		p.send(data, func(err error) {
			if err != nil {
				failed.Add(1)
			}
		})
	}

	if err := p.flush(); err != nil {
		return err
	}

	if n := failed.Load(); n > 0 {
		return fmt.Errorf("%d of %d messages were rejected", n, count)
	}

	return nil
}

func (b *backlogRun) publish() (string, error) {
	begin := time.Now()
	b.count = b.numbered
	err := fill(b.driver, retainedBacklogTopic(), b.numbered, b.size)

	return fmt.Sprintf("%d messages of %d bytes, %.0f per second",
		b.numbered, b.size, float64(b.numbered)/time.Since(begin).Seconds()), err
}

// latency compares synchronous publish latency on the large backlog with that on a small one.
func (b *backlogRun) latency(shallow *pulsarDriver) (string, error) {
	var rounds [2][]time.Duration
	var ratios []float64
	for range backlogRounds {
		var p99 [2]time.Duration
		for i, d := range []*pulsarDriver{b.driver, shallow} {
			p, err := d.open(retainedBacklogTopic(), 0)
			if err != nil {
				return "", err
			}

			took, err := publishSync([]publisher{p}, b.size, time.Second)
			p.close()
			if err != nil {
				return "", err
			}

			if i == 0 {
				b.count += len(took)
			}

			slices.Sort(took)
			p99[i] = took[len(took)*99/100]
			rounds[i] = append(rounds[i], p99[i])
		}

		ratios = append(ratios, float64(p99[0])/float64(p99[1]))
	}

	slices.Sort(ratios)

	for i := range rounds {
		slices.Sort(rounds[i])
	}

	n := len(ratios)

	return fmt.Sprintf("publish p99 %v with the full backlog, %v with %d messages: %.2fx (%.2f-%.2f)",
		rounds[0][n/2].Round(10*time.Microsecond), rounds[1][n/2].Round(10*time.Microsecond), smallBacklog, ratios[n/2],
		ratios[n/4], ratios[n*3/4]), nil
}

// restart kills the broker, drops the page cache if permitted, and starts the broker again.
func (b *backlogRun) restart() (string, error) {
	if err := b.peer.kill(); err != nil {
		return "", err
	}

	syscall.Sync()
	files := "cold"
	if err := dropCaches(); err != nil {
		files = "warm"
	}

	begin := time.Now()
	if err := b.peer.start(); err != nil {
		return "", err
	}

	listens := time.Since(begin)
	p, err := b.driver.open(retainedBacklogTopic(), 0)
	if err != nil {
		return "", err
	}
	defer p.close()

	b.count++
	if err := p.publish(make([]byte, b.size)); err != nil {
		return "", err
	}

	return fmt.Sprintf("killed and restarted with a %s page cache: listening after %v, first receipt after %v", files,
		listens.Round(time.Millisecond), time.Since(begin).Round(time.Millisecond)), nil
}

// consume reads the whole backlog and checks the order of the numbered messages.
func (b *backlogRun) consume() (string, error) {
	c, err := b.driver.client()
	if err != nil {
		return "", err
	}
	defer c.Close()

	s, err := c.Subscribe(pulsar.ConsumerOptions{
		Topic:             backlogTopic,
		SubscriptionName:  "keep",
		ReceiverQueueSize: 1000,
	})
	if err != nil {
		return "", err
	}
	defer s.Close()

	begin := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()

	for i := range b.count {
		m, err := s.Receive(ctx)
		if err != nil {
			return "", fmt.Errorf("message %d of %d: %w", i, b.count, err)
		}

		if n := binary.BigEndian.Uint64(m.Payload()); i < b.numbered && n != uint64(i) {
			return "", fmt.Errorf("got message %d, want %d", n, i)
		}

		if i%1000 == 999 || i == b.count-1 {
			if err := s.AckCumulative(m); err != nil {
				return "", err
			}
		}
	}

	return fmt.Sprintf("all %d in order, %.0f per second", b.count, float64(b.count)/time.Since(begin).Seconds()), nil
}

// trim deletes the consumed messages and waits until their disk space is reclaimed.
func (b *backlogRun) trim() (string, error) {
	begin := time.Now()
	response, err := http.Post(b.driver.admin+"/admin/v2/persistent/public/default/"+backlogTopic+"/trim",
		"application/json", nil)
	if err != nil {
		return "", err
	}

	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %d", response.StatusCode)
	}

	requestTime := time.Since(begin)
	maxBytes := int64(b.size)*int64(b.numbered)/10 + emptyStore
	for diskUse(b.peer.dir) > maxBytes {
		if time.Since(begin) > reclaimTimeout {
			return "", errors.New("disk space was not reclaimed")
		}

		time.Sleep(50 * time.Millisecond)
	}

	return fmt.Sprintf("took %v, space reclaimed after %v",
		requestTime.Round(time.Millisecond), time.Since(begin).Round(time.Millisecond)), nil
}

// diskUse returns the bytes allocated to the files below dir.
func diskUse(dir string) (n int64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}

		if info, err := e.Info(); err == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				n += st.Blocks * 512
			}
		}

		return nil
	})

	return n
}
