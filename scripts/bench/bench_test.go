package main

import (
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestNullBrokerAcknowledgesEveryPublishMode(t *testing.T) {
	address, err := freeAddress()
	if err != nil {
		t.Fatal(err)
	}

	go serveNull(address, nil)

	for end := time.Now().Add(10 * time.Second); ; {
		c, err := net.Dial("tcp", address)
		if err == nil {
			c.Close()
			break
		}

		if time.Now().After(end) {
			t.Fatal(err)
		}
	}

	d := &pulsarDriver{url: "pulsar://" + address}
	for _, c := range scenarios() {
		if c.kind != publish {
			continue
		}

		publishers, err := c.open(&peer{driver: d}, retainedTopic(), 100)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}

		latencies, err := publishAsync(publishers[0], 100, 10*time.Millisecond)
		if err != nil || len(latencies) == 0 {
			t.Errorf("%s: got %d receipts, error %v", c.name, len(latencies), err)
		}

		closeAll(publishers)
	}
}

func TestNullBrokerRejectsMalformedFrames(t *testing.T) {
	for name, frame := range map[string]string{
		"too large":        "\xff\xff\xff\xff",
		"too small":        "\x00\x00\x00\x01x",
		"command too long": "\x00\x00\x00\x08\x00\x00\x00\x09abcd",
	} {
		near, far := net.Pipe()
		s := newNullSession(far, "", nil)
		failed := make(chan error, 1)
		go func() { failed <- s.run() }()
		if _, err := near.Write([]byte(frame)); err != nil {
			t.Fatal(err)
		}

		if err := <-failed; err == nil {
			t.Errorf("%s: got no error", name)
		}

		near.Close()
	}
}

// A stallingPublisher takes the given times for its first messages, and no time for the others.
type stallingPublisher struct {
	publisher
	stalls []time.Duration
}

func (p *stallingPublisher) publish([]byte) error {
	if len(p.stalls) > 0 {
		time.Sleep(p.stalls[0])
		p.stalls = p.stalls[1:]
	}

	return nil
}

func TestStallCountsForEveryMessageThatItDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		publishers := []publisher{&stallingPublisher{}, &stallingPublisher{stalls: []time.Duration{2 * time.Second}}}
		got, err := sendEvenly(publishers, readings(200), 3)
		if want := []time.Duration{0, 2 * time.Second, 0, time.Second, 0, 0}; err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	})
}

func TestWithin(t *testing.T) {
	for _, c := range []struct {
		path, folder string
		want         bool
	}{
		{"/data/x", "/", true},
		{"/data/x", "/data", true},
		{"/data", "/data", true},
		{"/database", "/data", false},
		{"/x", "/data", false},
	} {
		if got := within(c.path, c.folder); got != c.want {
			t.Errorf("within(%q, %q) = %v", c.path, c.folder, got)
		}
	}
}
