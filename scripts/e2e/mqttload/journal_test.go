package mqttload

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"wayside/boltstore/disktest"
	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
)

const (
	// cardJournalMiB is the size of the journal with the settings for an SD card, and cardSegmentMiB that of a segment.
	cardJournalMiB, cardSegmentMiB = 42, 14
	// turnedJournalMiB is enough data for that journal to reuse its files.
	turnedJournalMiB = cardJournalMiB + 3*cardSegmentMiB

	// pictureBytes leaves room for the uplink's properties within the default limits.message_size of the cloud.
	pictureBytes = 5<<20 - 2<<10
)

// A start reads the whole journal. Data that cannot be compressed fills its segments to their ends.
func TestBuiltStartOnAnSDCardReadsAtMost50MB(t *testing.T) {
	b := startBrokerWith(t, harness.Config{Dir: t.TempDir(), SDCard: true})
	b.publishNoise(turnedJournalMiB - 1) // the newest segment is then nearly full
	b.Kill()

	b.restart()
	b.connect("").Publish(packet{Topic: "t", QoS: 1})

	read := b.ProcValue("io", "rchar")
	if t.Logf("the start has read %.1f MB", read/1e6); read > 50e6 {
		t.Error("want at most 50 MB")
	}
}

// picture returns message n of a camera. It cannot be compressed.
func picture(n int) packet {
	payload := make([]byte, pictureBytes)
	rand.NewChaCha8([32]byte{byte(n)}).Read(payload)
	copy(payload, numbered("camera", n, 0))

	return packet{Type: mqtttest.PUBLISH, Topic: "camera", Payload: string(payload), QoS: 1, ID: uint16(1 + n)}
}

// beginBackup returns when a backup has pinned the journal. The backup makes no progress until finish is called, and
// may then fail because the journal has grown.
func (b *broker) beginBackup() (finish func()) {
	b.t.Helper()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(b.Config.Dir, "admin.sock"))
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	const url = "http://localhost/admin/v2/wayside/backup"
	request, err := http.NewRequestWithContext(b.t.Context(), http.MethodGet, url, nil)
	harness.Must(b.t, err)
	response, err := client.Do(request)
	harness.Must(b.t, err)

	if _, err := response.Body.Read(make([]byte, 1)); err != nil || response.StatusCode != http.StatusOK {
		b.t.Fatalf("the backup has not begun: %s, %v", response.Status, err)
	}

	return func() {
		_, _ = io.Copy(io.Discard, response.Body) // a kill ends the stream
		response.Body.Close()
	}
}

// checkPictures starts the cloud, and checks that it gets the promised pictures once, in order and unchanged.
func (b *broker) checkPictures(cloudAddr string, want promise) {
	b.t.Helper()
	inCloud := startCloud(b.t, cloudAddr)
	b.connect("").Publish(packet{Topic: "end", Payload: endOfTest, QoS: 1})

	payloads := inCloud(b)
	checkStreams(b.t, "cloud", payloads, map[string]promise{"camera": want})

	for _, payload := range payloads {
		if _, n := parseNumbered(b.t, payload); payload != picture(n).Payload {
			b.t.Errorf("picture %d has changed", n)
		}
	}

	b.checkLog()
}

// The first round has the default journal, so the second must also shrink that. The cloud is offline until the end.
func TestBuiltKillsDuringBackupsBesideTheLargestMessages(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	cloudAddr := harness.FreeAddr()
	b := startBrokerWith(t, harness.Config{Dir: t.TempDir(), Args: routeAllTo(cloudAddr)})
	b.publishNoise(cardJournalMiB)
	want := promise{abandoned: map[int]bool{}}

	for range size(4, 30) {
		finish := b.beginBackup()
		camera := b.connect("")

		for range 1 + rng.IntN(2) {
			camera.Publish(picture(want.count))
			want.count++
		}

		camera.Send(picture(want.count))
		want.abandoned[want.count] = true
		want.count++

		time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond) // chooses the moment of the kill
		b.Kill()
		finish()
		b.checkLog()

		b.Config.SDCard = true
		b.restart()
	}

	b.checkPictures(cloudAddr, want)
}

// The cuts fall into a backup, and into the flushes that follow it. The cloud is offline until after each cut.
func TestBuiltPowerCutDuringABackupBesideTheLargestMessages(t *testing.T) {
	t.Parallel()
	cloudAddr := harness.FreeAddr()
	config := harness.Config{Dir: t.TempDir(), Args: routeAllTo(cloudAddr), SDCard: true}

	// The first picture is in the oldest segment when the recording begins.
	b := startBrokerWith(t, config)
	b.publishNoise(turnedJournalMiB)
	b.connect("").Publish(picture(0))
	b.publishNoise(cardSegmentMiB)
	b.Stop()

	disk, err := disktest.LoadDisk(config.Dir)
	harness.Must(t, err)

	var cameraAddr string
	events := record(t, config, func(b *broker) {
		finish := b.beginBackup()
		camera := b.connect("")
		cameraAddr = camera.Conn.LocalAddr().String()

		last := size(2, 6)
		for n := 1; n < last; n++ {
			camera.Publish(picture(n))
		}

		finish()
		camera.Publish(picture(last))
	})

	rng := rand.New(rand.NewPCG(harness.Seed(t), 0))
	next := 0
	var toCamera []byte

	for _, cut := range cutsAfterConnect(rng, events, cameraAddr, size(3, 40)) {
		for ; next < cut; next++ {
			ev := events[next]
			if disk.Apply(ev); ev.Kind == disktest.Send && ev.Name == cameraAddr {
				toCamera = append(toCamera, ev.Data...)
			}
		}

		passed := t.Run(fmt.Sprint("event ", cut), func(t *testing.T) {
			want := promise{count: 1}
			for _, p := range decode(toCamera, mqtttest.V311) {
				if p.Type == mqtttest.PUBACK {
					want.count++
				}
			}

			clearStore(t, config.Dir)
			harness.Must(t, disk.Cut(rng, config.Dir))
			startBrokerWith(t, config).checkPictures(cloudAddr, want)
		})
		if !passed {
			return
		}
	}
}

// cutsAfterConnect returns n sorted event indexes after the CONNACK to a client. Equal numbers fall right after a
// packet to that client, right after the write of a picture, and right after another write.
func cutsAfterConnect(rng *rand.Rand, events []disktest.Event, addr string, n int) (cuts []int) {
	var toClient, pictures, writes []int
	for i, ev := range events {
		switch {
		case ev.Name == addr:
			toClient = append(toClient, i+1)
		case ev.Kind != disktest.Write || len(toClient) == 0:
		case len(ev.Data) >= pictureBytes:
			pictures = append(pictures, i+1)
		default:
			writes = append(writes, i+1)
		}
	}

	lists := [][]int{toClient[1:], pictures, writes}
	for i := range n {
		list := lists[i%len(lists)]
		cuts = append(cuts, list[rng.IntN(len(list))])
	}

	slices.Sort(cuts)

	return cuts
}
