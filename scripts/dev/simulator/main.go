package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// stateDir holds the logs and the data of the simulated cloud.
	stateDir = "data/playground"
	// Without a terminal, the link is cut outageStart seconds after the start, and restored after outageEnd.
	outageStart, outageEnd = 10, 30
	// timeout bounds the start of a broker, a request to the cloud, and the last drain.
	timeout = 30 * time.Second
)

// options are the flags. Addresses are HOST:PORT.
type options struct {
	listen, mqtt, admin      string
	standIn, standInAdmin    string // empty with a real cloud
	cloud, topic, token, cas string
	hints                    string
}

func main() {
	var o options
	flag.StringVar(&o.listen, "listen", "", "the broker's address for Pulsar clients")
	flag.StringVar(&o.mqtt, "mqtt", "", "the broker's address for MQTT clients")
	flag.StringVar(&o.admin, "admin", "", "the broker's admin address")
	flag.StringVar(&o.standIn, "stand-in", "", "start a stand-in for the cloud at this address")
	flag.StringVar(&o.standInAdmin, "stand-in-admin", "", "the stand-in's admin address")
	flag.StringVar(&o.cloud, "cloud", "", "the cloud's service URL")
	flag.StringVar(&o.topic, "topic", "", "the topic in the cloud that gets the readings")
	flag.StringVar(&o.token, "token-file", "", "the file with the token for the cloud")
	flag.StringVar(&o.cas, "ca-file", "", "the file with the CAs of the cloud")
	flag.StringVar(&o.hints, "hints", "", "text to print once everything runs")
	flag.Parse()
	// Signals stay caught until the exit, so that a second Ctrl-C cannot interrupt the cleanup.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP,
		syscall.SIGQUIT, syscall.SIGPIPE)
	err := run(ctx, o)
	if err != nil && !errors.Is(err, context.Canceled) {
		fmt.Fprintln(os.Stderr, "playground:", err)
		os.Exit(1)
	}

	stop()
}

// run starts the cloud and the broker, and simulates the site until ctx ends.
func run(ctx context.Context, o options) error {
	unlock, err := lockStateDir()
	if err != nil {
		return err
	}
	defer unlock()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	if o.standIn != "" {
		stop, err := startBroker(ctx, fail, "cloud", o.standInAdmin, "--data", filepath.Join(stateDir, "cloud"),
			"--listen", o.standIn,
			"--set", "edge.id=cloud", "--set", "topics.deduplication=true",
			"--set", "topics.auto_create_namespaces=true")
		if err != nil {
			return err
		}
		defer stop()
	}

	cloud, err := countArrivals(o)
	if err != nil {
		return fmt.Errorf(
			"cannot read the topic %s at %s: %w\nCheck CLOUD, CLOUD_NAMESPACE, CLOUD_TOKEN_FILE and CLOUD_CA_FILE",
			o.topic, o.cloud, err)
	}
	defer cloud.close()

	link, err := newLink()
	if err != nil {
		return err
	}
	defer link.close()

	stop, err := startBroker(ctx, fail, "broker", o.admin, "-c", "configs/playground.yaml", "--data", "data",
		"--listen", o.listen, "--mqtt", o.mqtt,
		"--set", "uplink.url="+o.cloud, "--set", "uplink.proxy.url=http://"+link.listener.Addr().String(),
		"--set", "uplink.auth.token_file="+o.token, "--set", "uplink.tls.ca_file="+o.cas,
		"--set", `uplink.routes=[{mqtt: "home/#", to: "`+o.topic+`", compression: zstd, linger: 5s}]`)
	if err != nil {
		return err
	}
	defer stop()

	sensors := startSensors(o.mqtt, cloud.run, fail)

	fmt.Println(o.hints)
	s := site{admin: o.admin, sensors: sensors, link: link, cloud: cloud, console: openConsole()}
	s.watch(ctx)
	s.console.close()
	sensors.stop()
	if err := context.Cause(ctx); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}

	return s.finish()
}

// site is the running simulation.
type site struct {
	admin   string
	sensors *sensors
	link    *link
	cloud   *arrivals
	console *console
}

// watch shows the progress and switches the link until ctx ends or the terminal is closed.
func (s *site) watch(ctx context.Context) {
	const ticksPerSecond = 4
	ticker := time.NewTicker(time.Second / ticksPerSecond)
	defer ticker.Stop()

	for tick := 0; ; {
		select {
		case <-ctx.Done():
			return
		case _, open := <-s.console.keys:
			if !open {
				return // if make leads the session, it alone gets the SIGHUP
			}

			s.setLink(!s.link.isUp())
		case <-ticker.C:
			tick++
		}

		if s.console.interactive() {
			s.console.update(s.progress())
			continue
		}

		switch tick {
		case outageStart * ticksPerSecond:
			fmt.Println("Cutting the link for", outageEnd-outageStart, "seconds.")
			s.setLink(false)
		case outageEnd * ticksPerSecond:
			fmt.Println("Restoring the link.")
			s.setLink(true)
		}

		nearOutage := tick <= 2*outageEnd*ticksPerSecond
		if (nearOutage && tick%(2*ticksPerSecond) == 0) || tick%(60*ticksPerSecond) == 0 {
			fmt.Println(s.progress())
		}
	}
}

func (s *site) setLink(up bool) {
	s.link.set(up)
	if up {
		retryUplink(s.admin)
	}
}

func (s *site) progress() string {
	state := "CUT"
	if s.link.isUp() {
		state = "up "
	}

	arrived := s.cloud.arrived.Load()

	return fmt.Sprintf("link %s   published %-6d buffered %-6s arrived %d",
		state, s.sensors.published.Load(), backlog(s.admin), arrived)
}

// finish lets the backlog drain and prints the totals. It fails if a message is missing or repeated.
func (s *site) finish() error {
	fmt.Println("Stopping, once the backlog has reached the cloud.")
	s.setLink(true)
	published := s.sensors.published.Load()
	for start := time.Now(); s.cloud.arrived.Load() < published && time.Since(start) < timeout; {
		time.Sleep(50 * time.Millisecond)
	}

	arrived := s.cloud.arrived.Load()
	repeated := s.cloud.repeated.Load()
	fmt.Printf("Total: %d published, %d arrived in order, %d missing, %d duplicates.\n",
		published, arrived, published-arrived, repeated)

	switch {
	case arrived != published:
		return fmt.Errorf("not every message has arrived; the backlog of %s stays in ./data for the next run; see %s",
			backlog(s.admin), logFile("broker"))
	case repeated > 0:
		return errors.New("the cloud stored messages twice; enable deduplication on its namespace")
	}

	return nil
}
