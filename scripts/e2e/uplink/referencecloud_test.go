package uplink

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

// siteCloud records what reaches the reference site's cloud topics. A repeated or reordered message fails the test.
type siteCloud struct {
	client pulsar.Client

	mu       sync.Mutex
	numbers  map[string][]int // the message numbers of each sensor
	readings map[int]bool     // the queue indexes of the messages in siteReadings
	gaps     []siteGap
}

type siteGap struct {
	Target, Reason                   string
	From, To, Messages, Kept, Unsure int
}

func watchSiteCloud(t *testing.T) *siteCloud {
	c := &siteCloud{
		client:   harness.NewClient(t, harness.FindPulsar(t).URL),
		numbers:  map[string][]int{},
		readings: map[int]bool{},
	}

	consumer, err := c.client.Subscribe(pulsar.ConsumerOptions{
		Topics:           []string{siteReadings, siteAlarms, siteMeters, siteGaps},
		SubscriptionName: "test",
	})
	harness.Must(t, err)

	var running sync.WaitGroup
	t.Cleanup(running.Wait)

	running.Go(func() {
		for {
			m, err := consumer.Receive(t.Context())
			if err != nil {
				return
			}

			if err := c.record(m); err != nil {
				t.Errorf("%s: %v", m.Topic(), err)
			}
		}
	})

	return c
}

func (c *siteCloud) record(m pulsar.Message) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if strings.HasSuffix(m.Topic(), siteGaps) {
		var gap siteGap
		err := json.Unmarshal(m.Payload(), &gap)
		c.gaps = append(c.gaps, gap)

		return err
	}

	var value, number int
	if _, err := fmt.Sscanf(string(m.Payload()), "%d.%d", &value, &number); err != nil {
		return err
	}

	if next := c.nextLocked(m.Key()); number < next {
		return fmt.Errorf("message %d of %s follows message %d", number, m.Key(), next-1)
	}

	c.numbers[m.Key()] = append(c.numbers[m.Key()], number)

	if !strings.Contains(m.Topic(), siteReadings) {
		return nil
	}

	origin, err := harness.OriginOf(m)
	c.readings[origin.Index] = true

	return err
}

// next returns the number after that of the sensor's latest message in the cloud.
func (c *siteCloud) next(sensor string) int {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.nextLocked(sensor)
}

func (c *siteCloud) nextLocked(sensor string) int {
	numbers := c.numbers[sensor]
	if len(numbers) == 0 {
		return 0
	}

	return numbers[len(numbers)-1] + 1
}

// unexplained returns the queue indexes below n that are neither in the cloud, nor in a gap record, nor kept.
func (c *siteCloud) unexplained(n int, kept []api.DeadLetter) (indexes []int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for i := range n {
		inGap := slices.ContainsFunc(c.gaps, func(g siteGap) bool { return g.From <= i && i <= g.To })
		isKept := slices.ContainsFunc(kept, func(d api.DeadLetter) bool { return d.Index == strconv.Itoa(i) })

		if !c.readings[i] && !inGap && !isKept {
			indexes = append(indexes, i)
		}
	}

	return indexes
}

// verify accounts for every acknowledged message. countedAsDropped is the gateway's count of the messages that it has
// dropped, including dead letters. The clients must be stopped.
func (s *referenceSite) verify(countedAsDropped int) {
	s.phase = "the end"
	s.runFor(maxLag)
	s.catchUp(time.Minute)

	// The queue of the README's route has given each of its messages one index.
	queued := 0

	for _, sensor := range s.sensors {
		if strings.HasPrefix(sensor.name, "home/") {
			queued += len(sensor.acknowledged)
		}
	}

	var kept api.DeadLetterPage
	harness.Must(s.t, json.Unmarshal([]byte(s.command("uplink", "dlq", "list", "--json")), &kept))

	s.await("a gap record or a dead letter for each missing reading", 90*time.Second, func() bool {
		return len(s.cloud.unexplained(queued, kept.Messages)) == 0
	})

	s.cloud.mu.Lock()
	defer s.cloud.mu.Unlock()

	for _, gap := range s.cloud.gaps {
		isCounted := gap.Messages == gap.To-gap.From+1-gap.Kept
		if !strings.Contains(gap.Target, siteReadings) || gap.Reason != "full" || !isCounted {
			s.t.Errorf("unexpected gap record %+v", gap)
		}

		arrived := 0 // the gaps of many dropped dead letters are merged
		for i := gap.From + gap.Unsure; i <= gap.To; i++ {
			if s.cloud.readings[i] {
				arrived++
			}
		}

		if arrived > gap.Kept {
			s.t.Fatalf("%d messages have arrived, but are in the gap record %+v", arrived, gap)
		}
	}

	if lost := queued - len(s.cloud.readings) - len(kept.Messages); lost > countedAsDropped {
		s.t.Errorf("%d readings are lost, but only %d are counted as dropped", lost, countedAsDropped)
	}

	// Alarms and meters stay below their share of the quota, and so lose nothing.
	for _, sensor := range s.sensors {
		arrived := len(s.cloud.numbers[sensor.name])
		if !strings.HasPrefix(sensor.name, "home/") && arrived != len(sensor.acknowledged) {
			s.t.Errorf("the cloud has %d of the %d messages of %s", arrived, len(sensor.acknowledged), sensor.name)
		}
	}

	if len(s.cloud.gaps) == 0 || len(kept.Messages) == 0 {
		s.t.Error("the test must cause both a gap record and a dead letter")
	}

	s.t.Logf(
		"of %d readings, %d arrived, %d are dead letters, and the rest is in %d gap records",
		queued, len(s.cloud.readings), len(kept.Messages), len(s.cloud.gaps))
}
