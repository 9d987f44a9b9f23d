package mqttload

import (
	"bufio"
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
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

// record runs a broker under strace while load runs, and returns its disk and network activity.
func record(t *testing.T, c harness.Config, load func(*broker)) []disktest.Event {
	log := filepath.Join(t.TempDir(), "strace")
	c.Command = disktest.Strace(log)
	b := startBrokerWith(t, c)
	load(b)
	b.Stop()
	events, err := disktest.Parse(c.Dir, log)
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
	harness.BothWays(t, testAcknowledgementsFollowTheSync)
}

func testAcknowledgementsFollowTheSync(t *testing.T, sdCard bool) {
	const messages, burst = 100, 5
	payload := func(id uint16) string { return fmt.Sprintf("<message %d>", id) }
	var clients []string
	config := harness.Config{Dir: t.TempDir(), Args: harness.Set(smallStore()...), SDCard: sdCard}
	events := record(t, config, func(b *broker) {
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
	subscribers *subscribers
	sensor      *session
	publishers  []*session // the sensor is the first
	devices     []*session // each subscribes, announces itself and has a will
}

func newSite() *site {
	s := &site{subscribers: newSubscribers(), sensor: newSensor()}
	s.publishers = []*session{s.sensor}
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
	return slices.Concat(s.subscribers.present, s.publishers, []*session{s.subscribers.stalled}, s.devices)
}

// run connects each client once and waits until all messages are published. Devices arrive one after
// the other, and every other one loses its connection. With a commit delay, the sensor is at first the
// only publisher. It returns the clients' addresses, by client ID.
func (s *site) run(t *testing.T, b *broker, noiseMiB int) map[string]string {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)

	if b.Config.SDCard {
		b.useUpCommitBurst()
	}

	addrs := map[string]string{}
	for i, client := range s.sessions() {
		// The recording tells clients apart by their addresses, and the kernel may use a port again.
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 3, byte(1+i))}}
		socket, err := dialer.DialContext(t.Context(), "tcp", b.mqtt)
		harness.Must(t, err)
		t.Cleanup(func() { socket.Close() })

		conn := mqtttest.NewConn(socket, client.version)
		conn.Timeout = 0 // the stalled subscriber gets nothing for long
		addrs[client.connect.ClientID] = conn.LocalAddr().String()
		running.Go(func() { client.serve(conn, math.MaxInt) }) // the replay reports violations
		if client == s.sensor && b.Config.SDCard {
			b.awaitSharedSyncs(client)
			client.awaitAcknowledgements(t, size(40, 200))
		}

		if client == s.subscribers.stalled { // all publishers are running
			b.publishNoise(noiseMiB)
		}

		if client.connect.Will != nil {
			client.awaitPublished(t)
			if time.Sleep(time.Duration(size(50, 150)) * time.Millisecond); i%2 == 0 {
				conn.Close()
			}
		}
	}

	for _, p := range s.publishers[1:] {
		p.awaitPublished(t)
	}

	s.sensor.finishPublishing(t)

	return addrs
}

// serverShuttingDown is a reason code of DISCONNECT (MQTT 5, section 3.14.2.1).
const serverShuttingDown = 0x8b

// The broker runs under strace, and power cuts are simulated at many points of the recording. For
// each, the clients are put into the state that the broker's output until then implies, and continue
// with a broker that starts on what the cut has left. Sessions, subscriptions, messages, retained
// messages and wills must be as acknowledged. The cloud is offline until after the cut.
func TestBuiltPowerCut(t *testing.T) {
	t.Parallel()
	harness.BothWays(t, func(t *testing.T, sdCard bool) {
		config := harness.Config{Dir: t.TempDir(), Args: harness.Set(smallStore()...), SDCard: sdCard}
		testPowerCuts(t, config, size(12, 300), 0)
	})
}

// This is TestBuiltPowerCut with the settings and sizes of an SD card, after the journal has begun to reuse its
// segments.
func TestBuiltPowerCutWithAFullJournal(t *testing.T) {
	if !harness.Full() {
		t.Skip("each cut writes the whole journal; run scripts/e2e/mqttload/run faults")
	}

	config := harness.Config{Dir: t.TempDir(), SDCard: true}
	b := startBrokerWith(t, config)
	b.publishNoise(turnedJournalMiB)
	b.Stop()

	segments, _ := filepath.Glob(filepath.Join(config.Dir, "journal-*")) // the pattern is valid
	if len(segments) < cardJournalMiB/cardSegmentMiB {
		t.Fatalf("the journal has only the segments %v", segments)
	}

	testPowerCuts(t, config, 60, 2*cardSegmentMiB)
}

// publishNoise stores data that cannot be compressed, in a topic that no MQTT client or route reads.
func (b *broker) publishNoise(mebibytes int) {
	frame := make([]byte, 64<<10)
	random := rand.NewChaCha8([32]byte{})
	for range mebibytes << 20 / len(frame) {
		random.Read(frame)
		b.Request(b.t, http.MethodPost, "/publish/noise", string(frame))
	}
}

// testPowerCuts records a site with noiseMiB of other messages, and checks count cuts.
func testPowerCuts(t *testing.T, config harness.Config, count, noiseMiB int) {
	disk, err := disktest.LoadDisk(config.Dir)
	harness.Must(t, err)

	cloudAddr := harness.FreeAddr()
	config.Args = append(config.Args, routeAllTo(cloudAddr)...)
	var addrs map[string]string
	events := record(t, config, func(b *broker) {
		s := newSite()
		s.subscribers.create(b)
		addrs = s.run(t, b, noiseMiB)
	})

	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	cuts := cutPoints(rng, events, addrs, config.SDCard, count)
	next := 0
	sent := map[string][]byte{}
	taken := 0

	for _, cut := range cuts {
		for ; next < cut; next++ {
			ev := events[next]
			if disk.Apply(ev); ev.Kind == disktest.Send {
				sent[ev.Name] = append(sent[ev.Name], ev.Data...)
			}
		}

		passed := t.Run(fmt.Sprint("event ", cut), func(t *testing.T) {
			s := newSite()
			for _, client := range s.sessions() {
				client.replay(t, sent[addrs[client.connect.ClientID]])
			}

			clearStore(t, config.Dir)
			harness.Must(t, disk.Cut(rng, config.Dir))
			inCloud := startCloud(t, cloudAddr)
			taken += s.verify(t, startBrokerWith(t, config), inCloud)
		})
		if !passed {
			return
		}
	}

	t.Logf("%d cuts in %d events", len(cuts), len(events))
	checkTaken(t, config.SDCard, taken)
}

// replay puts a new session into the state that the broker's output implies.
func (s *session) replay(t *testing.T, output []byte) {
	for _, p := range decode(output, s.version) {
		if p.Type == mqtttest.DISCONNECT && p.Reason == serverShuttingDown {
			continue // the cut falls into the shutdown that ended the recording
		}

		_, err := s.handle(p)
		harness.Must(t, err)
	}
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

// cutPoints returns n sorted event indexes, all after the first client has connected. Equal numbers fall right after a
// packet to a device, right after a packet to any client, and right after a write. With a commit delay, as many fall
// between a delivery and the write of its message.
func cutPoints(rng *rand.Rand, events []disktest.Event, addrs map[string]string, sdCard bool, n int) (cuts []int) {
	clientIDs := map[string]string{}
	for id, addr := range addrs {
		clientIDs[addr] = id
	}

	var toDevices, toClients, writes []int
	for i, ev := range events {
		switch id := clientIDs[ev.Name]; {
		case strings.HasPrefix(id, "device-"):
			toDevices = append(toDevices, i+1)
		case id != "":
			toClients = append(toClients, i+1)
		case ev.Kind == disktest.Write && len(toClients) > 0:
			writes = append(writes, i+1)
		}
	}

	lists := [][]int{toDevices, toClients, writes}
	if sdCard {
		lists = append(lists, earlyDeliveries(events, addrs))
	}

	for i := range n {
		list := lists[i%len(lists)]
		cuts = append(cuts, list[rng.IntN(len(list))])
	}

	slices.Sort(cuts)

	return cuts
}

// earlyDeliveries returns the indexes of the events that follow two deliveries to the panel without a write between
// them, while the sensor is the only publisher. The second message was published after the last write.
func earlyDeliveries(events []disktest.Event, addrs map[string]string) (indexes []int) {
	deliveries := 0
	for i, ev := range events {
		switch {
		case ev.Name == addrs["publisher-0"]:
			return indexes
		case ev.Kind == disktest.Write:
			deliveries = 0
		case ev.Name == addrs[panelID]:
			if deliveries++; deliveries > 1 {
				indexes = append(indexes, i+1)
			}
		}
	}

	return indexes
}

// verify lets the clients finish what they had begun, and checks the results. It returns the result of
// subscribers.countTaken.
func (s *site) verify(t *testing.T, b *broker, inCloud func(*broker) []string) (taken int) {
	for _, p := range s.publishers { // before a retransmission can replace a lost value
		p.checkRetained(b)
	}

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
		p.stopPublishing()
		p.pause = 0
		p.keepConnected(t, b.mqtt)
		want[p.connect.ClientID] = p.finishPublishing(t)
		p.checkRetained(b)
	}

	b.connect("").Publish(packet{Topic: "end", Payload: endOfTest, QoS: 2})
	s.subscribers.keepConnected(t, b.mqtt)
	s.subscribers.check(b, want)
	stored := inCloud(b)
	checkStreams(t, "cloud", stored, want)
	b.checkLog()

	return s.subscribers.countTaken(t, stored, want)
}
