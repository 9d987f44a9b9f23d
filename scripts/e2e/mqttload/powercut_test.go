package mqttload

import (
	"bufio"
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/boltstore/disktest"
	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

// smallStore makes the recording small, and the store's checkpoints frequent.
func smallStore() []string { return []string{"storage.quota=64MiB", "storage.segment_size=1MiB"} }

// record runs a broker on dir under strace while load runs, and returns its disk and network activity.
func record(t *testing.T, dir string, load func(*broker)) []disktest.Event {
	log := filepath.Join(t.TempDir(), "strace")
	b := startBroker(t, dir, disktest.Strace(log), smallStore()...)
	load(b)
	b.Stop()
	events, err := disktest.Parse(dir, log)
	harness.Must(t, err)

	return events
}

// decode returns the complete packets at the start of data.
func decode(data []byte, v mqtttest.Version) (packets []packet) {
	for r := bufio.NewReader(bytes.NewReader(data)); ; {
		p, err := mqtttest.Decode(r, v)
		if err != nil {
			return packets
		}

		packets = append(packets, p)
	}
}

// The broker starts to write PUBACK or PUBREC only after a sync of the message has returned.
func TestBuiltAcknowledgementsFollowTheSync(t *testing.T) {
	const messages, burst = 100, 5
	payload := func(id uint16) string { return fmt.Sprintf("<message %d>", id) }
	var clients []string
	events := record(t, t.TempDir(), func(b *broker) {
		for _, id := range []string{"", "persistent"} {
			c := b.connect(id)
			first := len(clients)*messages + 1
			clients = append(clients, c.Conn.LocalAddr().String())
			for n := first; n < first+messages; n += burst {
				qos := byte(1 + n%2)
				for id := uint16(n); id < uint16(n+burst); id++ {
					c.Send(packet{Type: mqtttest.PUBLISH, Topic: "t", ID: id, QoS: qos, Payload: payload(id)})
				}

				for range burst {
					c.Expect([]mqtttest.Type{1: mqtttest.PUBACK, 2: mqtttest.PUBREC}[qos])
				}
			}
		}
	})
	var synced []byte
	unsynced := map[string][]byte{}
	checked := 0

	for _, ev := range events {
		switch {
		case ev.Kind == disktest.Write:
			unsynced[ev.Name] = append(unsynced[ev.Name], bytes.Trim(ev.Data, "\x00")...)
		case ev.Kind == disktest.Sync:
			synced = append(synced, unsynced[ev.Name]...)
			unsynced[ev.Name] = nil
		case ev.Kind == disktest.Send && slices.Contains(clients, ev.Name):
			for _, p := range decode(ev.Data, mqtttest.V311) {
				if p.Type != mqtttest.PUBACK && p.Type != mqtttest.PUBREC {
					continue
				}

				if checked++; !bytes.Contains(synced, []byte(payload(p.ID))) {
					t.Errorf("%v was sent before the message was synced", p)
				}
			}
		}
	}

	if want := len(clients) * messages; checked != want {
		t.Errorf("the trace has %d acknowledgements, want %d", checked, want)
	}
}

// A site holds the clients of the power cut test.
type site struct {
	subscriber *session
	publishers []*session
	devices    []*session // each subscribes, announces itself and has a will
}

func newSite() *site {
	s := &site{subscriber: newSession("subscriber", mqtttest.V5)}
	s.subscriber.established = true
	for i, qos := range []byte{1, 2, 2} {
		p := newPublisher(fmt.Sprint("publisher-", i), mqtttest.V311, qos, 700)
		p.limit = size(100, 1000)
		p.pause = 10 * time.Millisecond
		s.publishers = append(s.publishers, p)
	}

	for i := range size(12, 60) {
		d := newSession(fmt.Sprint("device-", i), mqtttest.V311)
		d.connect.Will = status(i, "offline", 0)
		d.connect.CleanStart = i%3 == 0
		d.filter = "command"
		d.limit = 1
		d.message = func(int) packet { return *status(i, "online", 0) }
		s.devices = append(s.devices, d)
	}

	return s
}

func (s *site) sessions() []*session {
	return slices.Concat([]*session{s.subscriber}, s.publishers, s.devices)
}

// run connects each client once and waits until all messages are published. Devices arrive one after
// the other, and every other one loses its connection. It returns the clients' addresses, in the
// order of sessions.
func (s *site) run(t *testing.T, b *broker) (addrs []string) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)

	for i, client := range s.sessions() {
		conn := mqtttest.Open(t, b.mqtt, client.version).Conn
		addrs = append(addrs, conn.LocalAddr().String())
		running.Go(func() { client.serve(conn, math.MaxInt) }) // the replay reports violations
		if client.connect.Will != nil {
			client.awaitPublished(t)
			if time.Sleep(time.Duration(size(50, 150)) * time.Millisecond); i%2 == 0 {
				conn.Close()
			}
		}
	}

	for _, p := range s.publishers {
		p.awaitPublished(t)
	}

	return addrs
}

// serverShuttingDown is a reason code of DISCONNECT (MQTT 5, section 3.14.2.1).
const serverShuttingDown = 0x8b

// The broker runs under strace, and power cuts are simulated at many points of the recording. For
// each, the clients are put into the state that the broker's output until then implies, and continue
// with a broker that starts on what the cut has left. Sessions, subscriptions, messages, retained
// messages and wills must be as acknowledged.
func TestBuiltPowerCut(t *testing.T) {
	var addrs []string
	dir := t.TempDir()
	events := record(t, dir, func(b *broker) {
		b.createSession("subscriber", "#", 2)
		b.createSession("absent", "#", 2)
		addrs = newSite().run(t, b)
	})
	disk := disktest.NewDisk()
	next := 0
	sent := map[string][]byte{}
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	cuts := cutPoints(rng, events, addrs, size(8, 300))
	for _, cut := range cuts {
		for ; next < cut; next++ {
			ev := events[next]
			if disk.Apply(ev); ev.Kind == disktest.Send {
				sent[ev.Name] = append(sent[ev.Name], ev.Data...)
			}
		}

		passed := t.Run(fmt.Sprint("event ", cut), func(t *testing.T) {
			s := newSite()
			for i, client := range s.sessions() {
				for _, p := range decode(sent[addrs[i]], client.version) {
					if p.Type == mqtttest.DISCONNECT && p.Reason == serverShuttingDown {
						continue // the cut falls into the shutdown that ended the recording
					}

					_, err := client.handle(p)
					harness.Must(t, err)
				}
			}

			clearStore(t, dir)
			harness.Must(t, disk.Cut(rng, dir))
			s.verify(t, startBroker(t, dir, nil, smallStore()...))
		})
		if !passed {
			return
		}
	}

	t.Logf("%d cuts in %d events", len(cuts), len(events))
}

// clearStore deletes the files in dir, except the one by whose creation time the store would recognize
// the directory as a copy.
func clearStore(t *testing.T, dir string) {
	files, err := os.ReadDir(dir)
	harness.Must(t, err)

	for _, f := range files {
		if f.Name() != "wayside.ids" {
			harness.Must(t, os.Remove(filepath.Join(dir, f.Name())))
		}
	}
}

// cutPoints returns n sorted event indexes, all after the first client has connected. A third each
// fall right after a packet to a device, right after a packet to any client, and right after a write.
func cutPoints(rng *rand.Rand, events []disktest.Event, addrs []string, n int) (cuts []int) {
	firstDevice := 1 + len(newSite().publishers)
	var toDevices, toClients, writes []int
	for i, ev := range events {
		switch client := slices.Index(addrs, ev.Name); {
		case client >= firstDevice:
			toDevices = append(toDevices, i+1)
		case client >= 0:
			toClients = append(toClients, i+1)
		case ev.Kind == disktest.Write && len(toClients) > 0:
			writes = append(writes, i+1)
		}
	}

	for i := range n {
		list := [][]int{toDevices, toClients, writes}[i%3]
		cuts = append(cuts, list[rng.IntN(len(list))])
	}

	slices.Sort(cuts)

	return cuts
}

// verify lets the clients finish what they had begun, and checks the results.
func (s *site) verify(t *testing.T, b *broker) {
	want := map[string]promise{}
	retained := b.retained("status/+")
	b.connect("").Publish(packet{Topic: "command", Payload: numbered("command", 0, 0), QoS: 1})

	for i, d := range s.devices {
		will := d.connect.Will
		announced := d.next == 1 && (len(d.inflight) == 0 || d.inflight[0].released)
		if announced {
			want[fmt.Sprint("online-", i)] = promise{count: 1}
		}

		// CONNACK does not wait for the disk if the session is clean.
		persistent := d.established && !d.connect.CleanStart
		if announced || persistent {
			want[fmt.Sprint("offline-", i)] = promise{count: 1}
		}

		if got := retained[will.Topic]; strings.HasPrefix(got, "online") || (got == "" && (announced || persistent)) {
			t.Errorf("%s retains %q, want %q", will.Topic, got, will.Payload)
		}

		if persistent {
			c := b.connect(d.connect.ClientID)
			if !c.Connack.SessionPresent {
				t.Errorf("the session of %s is lost", d.connect.ClientID)
			} else if d.subscribed {
				c.Receive()
			}
		}
	}

	for _, p := range s.publishers {
		want[p.connect.ClientID] = promise{count: p.stopPublishing(), repeats: p.message(0).QoS == 1}
		p.pause = 0
		p.keepConnected(t, b.mqtt)
		p.awaitPublished(t)
	}

	retained = b.retained("load/#")
	for _, p := range s.publishers {
		p.checkRetained(t, retained)
	}

	b.connect("").Publish(packet{Topic: "end", Payload: endOfTest, QoS: 2})
	absent := newSession("absent", mqtttest.V311)
	absent.established = true
	for _, subscriber := range []*session{s.subscriber, absent} {
		subscriber.keepConnected(t, b.mqtt)
		checkStreams(t, subscriber.connect.ClientID, subscriber.awaitLast(t, endOfTest), want)
	}

	b.checkLog()
}
