package uplink

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/scripts/e2e/harness"
)

// Pulsar dispatches a batch by the key of its first message, and ignores the ordering keys in it.
// With batch_by_key, each message reaches the Key_Shared consumer that would get it unbatched.
func TestCloudKeySharedNeedsBatchByKey(t *testing.T) {
	t.Parallel()
	const keys, run = 16, 5
	cloud, id := harness.FindPulsar(t), fmt.Sprint("keys-", time.Now().UnixMilli())
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	broker := harness.StartBroker(t, t.TempDir(), harness.Set("edge.id="+id, "uplink.url="+cloud.URL, `uplink.routes=[
    {name: mixed, from: "in-*", to: "{edge}-mixed-{1}", linger: 1h},
    {name: by-key, from: "in-*", to: "{edge}-by-key-{1}", linger: 1h, batch_by_key: true}]`)...)
	cloudClient, localClient := harness.NewClient(t, cloud.URL), broker.Client()
	publish := func(c pulsar.Client, topic, kind string) {
		p := harness.NewProducer(t, c, pulsar.ProducerOptions{Topic: topic, DisableBatching: true})
		for i := range keys * run {
			m := &pulsar.ProducerMessage{Payload: fmt.Append(nil, i), Key: fmt.Sprint("key-", i/run)}
			if kind == "ordering" {
				m.Key, m.OrderingKey = "same", m.Key
			}
			p.SendAsync(ctx, m, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {}) // a failure shows as a missing message
		}
		harness.Must(t, p.FlushWithCtx(ctx))
	}
	kinds, inboxes := []string{"key", "ordering"}, map[string]*keySharedInbox{}
	for _, kind := range kinds {
		for _, path := range []string{"direct", "mixed", "by-key"} {
			inboxes[path+"-"+kind] = subscribeKeyShared(t, cloudClient, id+"-"+path+"-"+kind)
		}
		publish(cloudClient, id+"-direct-"+kind, kind)
		publish(localClient, "in-"+kind, kind)
	}
	harness.Run(t, "uplink", "wait", "--timeout", "1m", "--admin", broker.AdminURL).Want(t, 0, "backlog is empty", "")
	for _, kind := range kinds {
		want := inboxes["direct-"+kind].owners(ctx, t, keys*run)
		for _, path := range []string{"mixed", "by-key"} {
			wrong := 0
			for payload, owner := range inboxes[path+"-"+kind].owners(ctx, t, keys*run) {
				if owner != want[payload] {
					wrong++
				}
			}
			t.Logf("%s, by %s: %d of %d messages reached the wrong consumer", path, kind, wrong, keys*run)
			if (wrong > 0) != (path == "mixed") {
				t.Errorf("%s, by %s: want wrong consumers without batch_by_key, and none with it", path, kind)
			}
		}
	}
	var stats struct{ EntriesAddedCounter int }
	cloud.GetJSON(t, "/admin/v2/persistent/public/default/"+id+"-by-key-key/internalStats", &stats)
	if stats.EntriesAddedCounter > keys*run/2 {
		t.Errorf("batch_by_key sent %d entries, want about one for each of the %d keys", stats.EntriesAddedCounter, keys)
	}
}

// keySharedInbox receives the messages of two Key_Shared consumers, which each own half of the hash
// range.
type keySharedInbox struct{ messages chan pulsar.ConsumerMessage }

func subscribeKeyShared(t *testing.T, c pulsar.Client, topic string) *keySharedInbox {
	in := &keySharedInbox{make(chan pulsar.ConsumerMessage, 100)}
	for name, hashes := range map[string][]int{"low": {0, 32767}, "high": {32768, 65535}} {
		policy, err := pulsar.NewKeySharedPolicySticky(hashes)
		harness.Must(t, err)
		consumer, err := c.Subscribe(pulsar.ConsumerOptions{
			Topic: topic, SubscriptionName: "s", Name: name, Type: pulsar.KeyShared, KeySharedPolicy: policy, MessageChannel: in.messages,
		})
		harness.Must(t, err)
		t.Cleanup(consumer.Close)
	}
	return in
}

// owners receives n messages, and returns the name of the consumer for each payload.
func (in *keySharedInbox) owners(ctx context.Context, t *testing.T, n int) map[string]string {
	owners := map[string]string{}
	for len(owners) < n {
		select {
		case m := <-in.messages:
			owners[string(m.Payload())] = m.Name()
		case <-ctx.Done():
			t.Fatalf("received %d of %d messages", len(owners), n)
		}
	}
	return owners
}
