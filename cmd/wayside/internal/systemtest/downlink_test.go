package systemtest

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin/console"
	"wayside/edge/admin/history"
	"wayside/uplink/api"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// A downlink delivers messages from a second broker, including those published while the edge was
// stopped.
func TestDownlink(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	cloud := serve(t, filepath.Join(root, "cloud"))
	startEdge := func() *testBroker {
		return serve(t, filepath.Join(root, "edge"), "--set", "edge.id=pump-7", "--set", "uplink.url="+cloud.url,
			"--set", "uplink.downlinks=[{from: settings, to: \"{edge}-{topic}\", start: earliest}]")
	}
	run(t, "1\n2\n", "produce", "settings", "--url", cloud.url).want(t, exit.OK, "2 confirmed", "")
	run(t, "", "consume", "settings", "--url", cloud.url, "-s", "retain", "--from", "earliest", "-n", "1").want(t,
		exit.OK, "1\n", "")
	e := startEdge()
	if line := e.waitLog("uplink"); line["downlinks"] != 1.0 || line["routes"] != 0.0 {
		t.Errorf("start line %v", line)
	}

	run(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "--from", "earliest", "-n", "2").want(t,
		exit.OK, "1\n2\n", "")
	var r api.Status
	for late := time.Now().Add(cmdtest.Timeout); time.Now().Before(late); { // the counter lags the receipt
		if statusSection(t, e, "uplink", &r); len(r.Downlinks) == 1 && r.Downlinks[0].Received == 2 {
			break
		}
	}

	if len(r.Downlinks) != 1 || r.Downlinks[0].Received != 2 || r.Downlinks[0].State != "connected" ||
		r.Downlinks[0].Subscription != "wayside.pump-7" || r.State != "connected" {
		t.Errorf("unexpected status: %+v", r)
	}

	run(t, "", "status", "--all", "--admin", e.admin).want(t, exit.OK,
		" pump-7-settings <- settings: connected, 2 messages received since start", "")
	e.stop()
	run(t, "3\n", "produce", "settings", "--url", cloud.url).want(t, exit.OK, "1 confirmed", "")
	e = startEdge()
	run(t, "", "consume", "pump-7-settings", "--url", e.url, "-s", "me", "-n", "1").want(t, exit.OK, "3\n", "")
	e.stop()
	cloud.stop()
}

// rawPublisher returns a function that publishes unchecked entries on the topic "commands",
// where a subscription retains them.
func rawPublisher(t *testing.T, cloud *testBroker) func(*pulsarpb.MessageMetadata, []byte) {
	p, err := wiretest.Dial(strings.TrimPrefix(cloud.url, "pulsar://"), cmdtest.Timeout)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { p.Close() })
	exchange := func(cmd proto.Message, entry []byte, want pulsarpb.BaseCommand_Type) {
		if err := p.SendEntry(cmd, entry); err != nil {
			t.Fatal(err)
		}

		if _, err := p.Expect(want); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.Connect(); err != nil {
		t.Fatal(err)
	}

	id := proto.Uint64(1)
	sequence := uint64(0)
	exchange(&pulsarpb.CommandProducer{
		Topic:                   proto.String("persistent://public/default/commands"),
		ProducerId:              id,
		RequestId:               id,
		InitialSubscriptionName: proto.String("retain"),
	}, nil, pulsarpb.BaseCommand_PRODUCER_SUCCESS)

	return func(meta *pulsarpb.MessageMetadata, payload []byte) {
		sequence++
		meta.ProducerName = proto.String("app")
		meta.SequenceId = &sequence
		meta.PublishTime = proto.Uint64(1_700_000_000_000)
		entry, err := wire.Build(meta, payload)
		if err != nil {
			t.Fatal(err)
		}

		exchange(&pulsarpb.CommandSend{ProducerId: id, SequenceId: &sequence}, entry, pulsarpb.BaseCommand_SEND_RECEIPT)
	}
}

func downlinkFrom(cloud *testBroker) []string {
	return setFlags("edge.id=pump-7", "uplink.url="+cloud.url, "uplink.downlinks=[{from: commands, start: earliest}]")
}

// An entry that crashes the official client is dead-lettered and reported, and both the target
// topic and the dead-letter topic can be consumed.
func TestMalformedCloudEntryIsDeadLetteredAndReported(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	publish := rawPublisher(t, cloud)
	publish(&pulsarpb.MessageMetadata{NumMessagesInBatch: proto.Int32(1)}, []byte("\x7f\xff\xff\xffxxxx"))
	publish(&pulsarpb.MessageMetadata{}, nil)
	publish(&pulsarpb.MessageMetadata{}, []byte("next"))
	b := serve(t, t.TempDir(), downlinkFrom(cloud)...)
	run(t, "", "consume", "commands", "--url", b.url, "--from", "earliest", "-n", "2").want(t, exit.OK,
		"\nnext\n", anything)
	b.wantHealth("downlink_dead_letters")
	run(t, "", "consume", "wayside.dlq", "--url", b.url, "--from", "earliest", "-n", "1", "--json").want(t,
		exit.OK, "invalid entry", "")
	run(t, "", "status", "--all", "--admin", b.admin).want(t, exit.Failure,
		"1 message dead-lettered (latest: invalid entry", anything)
	b.waitLog("downlink dead-lettered a cloud entry")
	b.stop()
}

// The commands that wait on the former subscription arrive, and those from before it existed do not.
func TestRenamedDownlinkSubscriptionSkipsNoCommand(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	startEdge := func(id string) *testBroker {
		e := serve(t, dir, setFlags("edge.id="+id, "uplink.url="+cloud.url, "uplink.downlinks=[{from: commands}]")...)
		var r api.Status
		for late := time.Now().Add(cmdtest.Timeout); r.State != "connected" && time.Now().Before(late); {
			statusSection(t, e, "uplink", &r)
		}

		return e
	}
	publish := rawPublisher(t, cloud)
	publish(&pulsarpb.MessageMetadata{}, []byte("early"))
	e := startEdge("pump-7")
	want := ""
	for _, id := range []string{"pump-8", "pump-7"} {
		e.stop()
		publish(&pulsarpb.MessageMetadata{}, []byte("waiting"))
		e = startEdge(id)
		publish(&pulsarpb.MessageMetadata{}, []byte(id))
		want += "waiting\n" + id + "\n"
		run(t, "", "consume", "commands", "--url", e.url, "--from", "earliest",
			"-n", strconv.Itoa(strings.Count(want, "\n"))).want(t, exit.OK, want, "")
	}

	e.stop()
	cloud.stop()
}

// serveDownlink starts a gateway with a downlink from the topic commands, and waits until that is connected.
func serveDownlink(t *testing.T, dir, id, url string) *testBroker {
	e := serve(t, dir, setFlags("edge.id="+id, "uplink.url="+url, "uplink.downlinks=[{from: commands}]")...)
	cmdtest.Eventually(t, "the downlink", func() bool {
		var r api.Status
		statusSection(t, e, "uplink", &r)

		return r.Downlinks[0].State == api.Connected
	})

	return e
}

func TestEditOfTheURLAndTheSubscriptionSkipsNoCommand(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	publish := rawPublisher(t, cloud)
	serveDownlink(t, dir, "pump-7", cloud.url).stop() // it has no command by which to recognize the cloud

	publish(&pulsarpb.MessageMetadata{}, []byte("waiting"))
	e := serveDownlink(t, dir, "pump-8", cloud.url+"/")
	publish(&pulsarpb.MessageMetadata{}, []byte("later"))
	run(t, "", "consume", "commands", "--url", e.url, "--from", "earliest", "-n", "2").
		want(t, exit.OK, "waiting\nlater\n", "")
	status := run(t, "", "status", "--json", "--admin", e.admin).stdout
	if strings.Contains(status, "position_unknown") {
		t.Errorf("health warns:\n%s", status)
	}

	e.stop()

	// Another cluster does not keep the former subscription.
	other := serve(t, t.TempDir())
	rawPublisher(t, other)(&pulsarpb.MessageMetadata{}, []byte("early"))
	serveDownlink(t, dir, "pump-9", other.url)
	topic := run(t, "", "topics", "stats", "commands", "--admin", other.admin).stdout
	if !strings.Contains(topic, "wayside.pump-9") || strings.Contains(topic, "wayside.pump-8") {
		t.Errorf("the other cluster has the wrong subscriptions:\n%s", topic)
	}
}

func TestCommandsAreNotCountedAsInputFromSensors(t *testing.T) {
	t.Parallel()
	cloud := serve(t, t.TempDir())
	rawPublisher(t, cloud)(&pulsarpb.MessageMetadata{}, []byte("on"))

	b := serve(t, t.TempDir(), downlinkFrom(cloud)...)
	run(t, "1\n2\n", "produce", "readings", "--url", b.url).want(t, exit.OK, "2 confirmed", "")

	var status console.Status
	b.waitFor("the readings and the command", func() bool {
		b.getJSON(console.StatusPath, &status)
		return status.Topics.MessagesIn == 3 && status.Topics.OriginalMessagesIn == 2
	})

	var report history.Report
	b.getJSON(history.Path, &report)

	var in int64
	for _, n := range report.In {
		if n != nil {
			in += *n
		}
	}

	if in != 2 {
		t.Errorf("the history has %d messages, want the 2 readings", in)
	}
}

func TestCommandThatTheFilterRejectsWarnsUntilOneIsAccepted(t *testing.T) {
	skipIfShort(t) // commands wait for the sensors after a start
	t.Parallel()
	cloud := serve(t, t.TempDir())
	dir := t.TempDir()
	startGateway := func(filter string) *testBroker {
		return serve(t, dir, setFlags("edge.id=pump-7", "listen.mqtt=127.0.0.1:0", "uplink.url="+cloud.url,
			`uplink.downlinks=[{from: own, mqtt: "`+filter+`", start: earliest},
				{from: all, mqtt: "all/#", start: earliest}]`)...)
	}
	send := func(topic, key string) {
		run(t, "", "produce", topic, "--key", key, "-m", "on", "--url", cloud.url).want(t, exit.OK, anything, anything)
	}

	b := startGateway("cmd/#")
	send("own", "cmnd/pump")
	b.waitFor("the dead letter", func() bool { return b.downlinkTotals().DeadLetters == 1 })
	run(t, "", "status", "--admin", b.admin).want(t, exit.Failure, `matches "cmd/#"`, anything)

	send("all", "all/interval")
	b.waitFor("the command of the other downlink", func() bool { return b.downlinkTotals().Received == 1 })
	b.wantHealth("downlink_dead_letters")

	send("own", "cmd/pump")
	b.wantHealth()

	send("own", "cmnd/pump")
	b.wantHealth("downlink_dead_letters")

	// Neither a restart nor an edit proves that commands arrive, but a retried dead letter does.
	b.stop()
	b = startGateway("cmnd/#")
	b.wantHealth("downlink_dead_letters")
	run(t, "", "uplink", "dlq", "retry", "--all", "--admin", b.admin).want(t, exit.OK, anything, anything)
	b.wantHealth()
}

// downlinkTotals returns the received messages and the dead letters of all downlinks.
func (b *testBroker) downlinkTotals() (sum api.DownlinkStatus) {
	var status struct{ Sections struct{ Uplink api.Status } }
	b.getJSON(console.StatusPath, &status)

	for _, d := range status.Sections.Uplink.Downlinks {
		sum.Received += d.Received
		sum.DeadLetters += d.DeadLetters
	}

	return sum
}
