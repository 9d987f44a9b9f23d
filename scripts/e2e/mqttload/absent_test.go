package mqttload

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// absentCost is what messages and a start cost a broker that has absent sessions.
type absentCost struct {
	cpu     time.Duration // per message
	written int64         // bytes per message
	start   time.Duration // after a kill, until a client is connected
}

// usage returns the CPU time of the broker, and the bytes that it has written to files and sockets.
func (b *broker) usage() (cpu time.Duration, written int64) {
	b.t.Helper()
	read := func(file string) string {
		content, err := os.ReadFile(fmt.Sprint("/proc/", b.PID, "/", file))
		if err != nil {
			b.t.Fatal(err)
		}

		return string(content)
	}
	var user, system, ignored int64
	_, stat, _ := strings.Cut(read("stat"), ") ")
	_, statErr := fmt.Sscan(strings.Join(strings.Fields(stat)[11:13], " "), &user, &system)
	if _, err := fmt.Sscanf(read("io"), "rchar: %d\nwchar: %d", &ignored, &written); err != nil || statErr != nil {
		b.t.Fatal(err, statErr)
	}

	return time.Duration(user+system) * 10 * time.Millisecond, written
}

func measureAbsent(t *testing.T, sessions, messages int) (cost absentCost) {
	const workers = 20
	b := startBroker(t, t.TempDir(), nil)
	var creating sync.WaitGroup
	for first := range workers {
		creating.Go(func() {
			for i := first; i < sessions; i += workers {
				b.createSession(fmt.Sprint("absent-", i), "data/#", 1)
			}
		})
	}

	creating.Wait()
	message := func(n int) packet {
		return packet{
			Type:    mqtttest.PUBLISH,
			ID:      uint16(1 + n%window),
			Topic:   fmt.Sprint("data/", n),
			Payload: numbered("data", n, 90),
			QoS:     1,
		}
	}
	cpuBefore, writtenBefore := b.usage()
	c := b.connect("")

	for n := 0; n < messages; n += window {
		for i := range window {
			c.Send(message(n + i))
		}

		for range window {
			c.Expect(mqtttest.PUBACK)
		}
	}

	c.Subscribe("barrier", 0) // SUBACK follows the routing of all messages
	cpu, written := b.usage()
	cost.cpu = (cpu - cpuBefore) / time.Duration(messages)
	cost.written = (written - writtenBefore) / int64(messages)
	b.Kill()
	killed := time.Now()
	b.restart()
	b.connect("").Disconnect()
	cost.start = time.Since(killed)

	returned := b.connect(fmt.Sprint("absent-", sessions-1))
	for n := range messages {
		if p := returned.Receive(); p.Payload != message(n).Payload {
			t.Fatalf("message %d is %.20q", n, p.Payload)
		}
	}

	b.checkLog()
	b.Kill()

	return cost
}

func TestBuiltAbsentSessionsCostLittleMoreThanOne(t *testing.T) {
	messages := size(4000, 20_000)
	one := measureAbsent(t, 1, messages)
	many := measureAbsent(t, 4000, messages)
	cpu := float64(many.cpu) / float64(one.cpu)
	written := float64(many.written) / float64(one.written)
	start := float64(many.start) / float64(one.start)
	t.Logf(
		"4,000 absent sessions against 1: CPU per message %.2f (%v, %v), bytes written per message %.2f (%d, %d), start after a kill %.2f (%v, %v)",
		cpu, many.cpu, one.cpu, written, many.written, one.written, start, many.start, one.start)
	// The start reads each session's records, so its ratio is only reported.
	if written > 2 || (harness.Full() && cpu > 2) {
		t.Error("a message costs more than twice as much")
	}
}
