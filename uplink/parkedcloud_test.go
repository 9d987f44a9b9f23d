package uplink

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/uplink/api"
	"wayside/uplink/internal/local"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// What a real cloud refused goes there when it is retried: as it was to go, each once,
// whatever the order of the retries, and with its schema. A retry whose receipt is lost
// leaves the message parked and does not double it.
func TestCloudParked(t *testing.T) {
	cloud := findPulsar(t)
	c := cloud.client(t)
	target, shaped := fresh("retried"), fresh("shaped")
	holdTopics(t, c, target)
	person := `{"type":"record","name":"P","fields":[{"name":"a","type":"%s"}]}`
	p, err := c.CreateProducer(pulsar.ProducerOptions{Topic: shaped, SendTimeout: -1, Schema: pulsar.NewJSONSchema(fmt.Sprintf(person, "int"), nil)})
	if err != nil {
		t.Fatal(err)
	}
	p.Close()

	child := childConfig{URL: "pulsar://" + cloud.proxy.Addr(), Listener: edgeListener, Messages: 50, Bytes: 32 << 10, Routes: []Route{
		{Name: "plain", From: "plain", To: target}, {Name: "shaped", From: "shaped", To: shaped},
	}}
	o := child.options()
	o.ReceiptTimeout = 3 * time.Second
	l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
	l.publish("plain", 0, 3)
	l.put("plain", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, bytes.Repeat([]byte("x"), 2<<20))
	at, err := l.broker.Schemas().Register(l.context(), l.topic("shaped").Name(), edge.Schema{Name: "s", Type: 2, Data: fmt.Appendf(nil, person, "string")}, true)
	if err != nil {
		t.Fatal(err)
	}
	version := binary.BigEndian.AppendUint64(nil, uint64(at))
	l.put("shaped", &pulsarpb.MessageMetadata{PartitionKey: proto.String("k"), EventTime: proto.Uint64(1234567890123), SchemaVersion: version,
		Properties: []*pulsarpb.KeyValue{local.Property("unit", "C")}}, edge.EntryMetadata{Schema: version}, []byte(`{"a":"b"}`))
	l.drained()
	page := l.list(api.DeadLetterQuery{})
	if len(page.Messages) != 2 {
		t.Fatalf("parked: %+v", page)
	}
	large, odd := page.Messages[0], page.Messages[1]
	if large.Index != "3" {
		large, odd = odd, large
	}
	t.Logf("%s: %s, %s: %s", large.ID, large.Reason, odd.ID, odd.Reason)
	retry := func(id string) (bool, error) {
		_, hopeless, err := l.up.RetryDeadLetter(l.context(), "", id)
		return hopeless, err
	}
	if _, err := retry(large.ID); err == nil || err.Error() != "larger than the cloud takes" {
		t.Errorf("too large once more: %v", err)
	}
	if _, err := retry(odd.ID); err == nil || err.Error() != "the cloud topic has another schema" || !strings.Contains(odd.Reason, "IncompatibleSchema") {
		t.Errorf("of another schema once more: %v", err)
	}
	request, err := http.NewRequest(http.MethodDelete, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/persistent/public/default/"+shaped+"?force=true&deleteSchema=true", nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil || answer.StatusCode >= 300 {
		t.Fatalf("%v, %v", answer, err)
	}
	answer.Body.Close()
	http.DefaultClient.CloseIdleConnections()
	holdTopics(t, c, shaped)
	if _, err := retry(odd.ID); err != nil {
		t.Fatalf("its schema is welcome now: %v", err)
	}
	all := everything(t, c, shaped)
	if len(all) != 1 || string(all[0].Payload()) != `{"a":"b"}` || all[0].Key() != "k" || all[0].EventTime().UnixMilli() != 1234567890123 || len(all[0].SchemaVersion()) != 8 {
		t.Fatalf("%d came: %+v", len(all), all)
	}
	if got := all[0].Properties(); len(got) != 2 || got["unit"] != "C" || got["wayside"] != l.topic("shaped").IncarnationID()+":0" {
		t.Errorf("properties %v", got)
	}

	// Three more, as the uplink parks them: the last one first, and the first one twice, as
	// after a crash between its receipt and its acknowledgement here.
	for _, i := range []int{7, 8, 9} {
		l.put("wayside.dlq", &pulsarpb.MessageMetadata{Properties: []*pulsarpb.KeyValue{
			local.Property("wayside.dlq.topic", "persistent://public/default/plain"), local.Property("wayside.dlq.target", "persistent://public/default/"+target),
			local.Property("wayside.dlq.index", fmt.Sprint(i)), local.Property("wayside.dlq.reason", "by hand"), local.Property("wayside.dlq.route", "plain"),
		}}, edge.EntryMetadata{}, fmt.Append(nil, i))
	}
	ids := idsOf(l.list(api.DeadLetterQuery{Reason: "by hand"}))
	if _, err := retry(ids[2]); err != nil {
		t.Fatal(err)
	}
	e, err := l.up.deadLetters.Load(l.context(), "", ids[0])
	if err != nil {
		t.Fatal(err)
	}
	if _, err := l.up.resend(l.context(), e); err != nil {
		t.Fatal(err)
	}
	if _, err := retry(ids[0]); err != nil {
		t.Fatalf("the second time: %v", err)
	}
	mode := func(m wiretest.Mode) {
		if err := cloud.proxy.SetMode(m); err != nil {
			t.Fatal(err)
		}
	}
	mode(wiretest.Blackhole)
	if hopeless, err := retry(ids[1]); err == nil || !hopeless {
		t.Errorf("without a link: %v, %v", hopeless, err)
	}
	mode(wiretest.Pass)
	if len(l.list(api.DeadLetterQuery{Reason: "by hand"}).Messages) != 1 {
		t.Errorf("parked: %+v", l.list(api.DeadLetterQuery{}))
	}
	end := time.Now().Add(time.Minute)
	for err = errNotYet; err != nil && time.Now().Before(end); {
		_, err = retry(ids[1])
	}
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range everything(t, c, target) {
		got = append(got, string(m.Payload()))
	}
	if text := strings.Join(got, " "); text != "0 1 2 9 7 8" {
		t.Errorf("the cloud has %s", text)
	}
	if left := l.list(api.DeadLetterQuery{}); len(left.Messages) != 1 || left.Messages[0].ID != large.ID {
		t.Errorf("left: %+v", left)
	}
}
