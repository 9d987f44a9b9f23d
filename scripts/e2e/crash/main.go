// Command crash kills a broker at random moments under mixed load from the official Go client.
// After each restart it verifies that:
//
//   - every message with a receipt is stored once and in order;
//   - no message ID is used twice;
//   - unacknowledged messages are redelivered, and those with a confirmed acknowledgement are not;
//   - transactions are atomic.
//
// Half of the rounds have a commit delay.
//
// A kill does not lose the page cache. The power cut tests of package boltstore cover the loss of
// unsynced data.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

func main() {
	bin := flag.String("bin", "bin/wayside", "path of the wayside binary")
	rounds := flag.Int("rounds", 20, "kills")
	seed := flag.Uint64("seed", uint64(time.Now().UnixNano()), "seed of all random choices")
	dir := flag.String("dir", "", "data directory (default: a temporary one)")
	longest := flag.Duration("longest", 3*time.Second, "maximum time under load before a kill")
	flag.Parse()
	if err := run(*bin, *dir, *rounds, *seed, *longest); err != nil {
		fmt.Fprintf(os.Stderr, "crash: seed %d: %v\n", *seed, err)
		os.Exit(1)
	}
}

func run(bin, dir string, rounds int, seed uint64, longest time.Duration) error {
	if dir == "" {
		d, err := os.MkdirTemp("", "wayside-crash-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(d)

		dir = d
	}

	rnd := rand.New(rand.NewPCG(seed, 1))
	b := &broker{bin: bin, dir: filepath.Join(dir, "data")}
	j := newJournal()
	fmt.Printf("crash: seed %d, %d rounds\n", seed, rounds)
	begin := time.Now()

	for round := 1; round <= rounds; round++ {
		uptime := 100*time.Millisecond + time.Duration(rnd.Int64N(int64(longest)))
		if err := runRound(b, j, rnd, round, uptime); err != nil {
			b.kill()
			return fmt.Errorf("round %d: %w", round, err)
		}

		if round%10 == 0 || round == rounds {
			fmt.Printf("crash: %d rounds, %s, %s\n", round, j.summary(), j.txns.summary())
		}
	}

	if err := b.check(j); err != nil {
		return fmt.Errorf("after the last round: %w", err)
	}

	for _, untested := range []string{j.untested(), j.txns.untested()} {
		if untested != "" {
			return fmt.Errorf("%s: the run tested nothing", untested)
		}
	}

	fmt.Printf("crash: passed, %d kills in %s: %s\n", rounds, time.Since(begin).Round(time.Second), j.summary())

	return nil
}

// check starts the broker, verifies it and kills it.
func (b *broker) check(j *journal) error {
	defer b.kill()

	if err := b.start(); err != nil {
		return err
	}

	client, err := b.client()
	if err != nil {
		return err
	}
	defer client.Close()

	return verify(client, j)
}

// runRound starts the broker, verifies it, applies load for the given time and kills it.
func runRound(b *broker, j *journal, rnd *rand.Rand, round int, uptime time.Duration) error {
	b.sdCard = round/2%2 == 1 // a start follows a kill with the same setting, or with the other one

	begin := time.Now()
	if err := b.start(); err != nil {
		return err
	}

	started := time.Since(begin)
	client, err := b.client()
	if err != nil {
		return err
	}

	if err := verify(client, j); err != nil {
		client.Close()
		return err
	}

	client.Close()
	if checked := time.Since(begin); checked > 10*time.Second {
		fmt.Printf("crash: round %d: started in %s, checked in %s\n",
			round, started.Round(time.Millisecond), checked.Round(time.Millisecond))
	}

	ctx, cancel := context.WithTimeout(context.Background(), uptime)
	defer cancel()

	l, err := startLoad(ctx, b, j, rnd, round)
	if err != nil {
		return err
	}

	<-ctx.Done()
	b.kill()
	l.stop()

	return nil
}

// broker is the process under test, across restarts.
type broker struct {
	bin, dir string
	sdCard   bool
	process  *harness.Process
}

func (b *broker) start() (err error) {
	b.process, err = harness.Start(harness.Config{
		Command: []string{b.bin},
		Dir:     b.dir,
		Args:    harness.Set("topics.deduplication=true", "topics.transactions=true"),
		SDCard:  b.sdCard,
	})

	return err
}

func (b *broker) kill() {
	if b.process != nil {
		b.process.Kill()
	}
}

func (b *broker) client() (pulsar.Client, error) {
	o := harness.ClientOptions(b.process.URL)
	o.OperationTimeout = 10 * time.Second
	o.ConnectionTimeout = 2 * time.Second
	o.EnableTransaction = true

	return pulsar.NewClient(o)
}
