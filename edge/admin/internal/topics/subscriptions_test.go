package topics_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

// Pulsar 4.0.7 also answers 409.
func TestSubscriptionLimitIsAConflict(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, o *broker.Options) { o.SubscriptionsPerTopic = 1 })
	const topic = "/admin/v2/persistent/public/default/t"
	for i, want := range []int{204, 409} {
		got := admintest.Do(server, "PUT", fmt.Sprintf("%s/subscription/s%d", topic, i), "application/json", "")
		if got.Code != want ||
			(want == 409 && !strings.Contains(got.Body.String(), "maximum number of subscriptions")) {
			t.Errorf("%d: %d %s, want %d", i, got.Code, got.Body, want)
		}
	}
}

func TestExpiryAndSkips(t *testing.T) {
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/e")
	admintest.Produce(t, topic, "p", 0, "0", "1", "2", "3", "4", "5").Close(nil)
	const base = "/admin/v2/persistent/public/default/e"
	for _, sub := range []string{"s", "read"} {
		admintest.MustDo(t, server, http.MethodPut, base+"/subscription/"+sub, `"earliest"`, http.StatusNoContent)
	}

	admintest.Subscribe(t, topic, edge.SubscribeOptions{
		Name:    "read",
		Type:    edge.Exclusive,
		Durable: true,
		Epoch:   -1,
	}, 0)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/pt/partitions", "2",
		http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/pt/subscription/s", `"earliest"`,
		http.StatusNoContent)
	ledger := topic.Ledgers().Open.Ledger
	for _, x := range []struct {
		path, body string
		status     int
		part       string // a substring of the reason
		left       int64  // the resulting backlog of subscription s or read
	}{
		{"e/subscription/s/skip/2", "", 204, "", 4},
		{"e/subscription/s/skip/0", "", 204, "", 4},
		{"e/subscription/s/skip/-1", "", 204, "", 4},
		{"e/subscription/s/skip/x", "", 404, "", 4},
		{"e/subscription/none/skip/1", "", 404, "Subscription none not found for topic", 4},
		{"pt/subscription/s/skip/1", "", 405, "Skip messages on a partitioned topic is not allowed", 4},
		{"e/subscription/s/expireMessages/3600", "", 204, "", 4}, // s has no consumer
		{"e/subscription/s/expireMessages/0", "", 204, "", 4},
		{
			"e/subscription/read/expireMessages/3600",
			"",
			409,
			"Expire message by timestamp not issued on topic persistent://public/default/e for subscription read",
			6,
		},
		{"e/subscription/none/expireMessages/1", "", 404, "Subscription none not found", 4},
		{"none/subscription/s/expireMessages/1", "", 404, "Topic persistent://public/default/none not found", 4},
		{
			"pt/subscription/s/expireMessages/1", "", 409,
			"on topic persistent://public/default/pt-partition-0 for subscription s", 4,
		},
		{"e/subscription/s/expireMessages", fmt.Sprintf(`{"ledgerId":%d,"entryId":2}`, ledger), 204, "", 3},
		{
			"e/subscription/s/expireMessages",
			fmt.Sprintf(`{"ledgerId":%d,"entryId":4,"isExcluded":true}`, ledger), 204, "", 2,
		},
		{"e/subscription/s/expireMessages", "", 400, "Body must be a message ID", 2},
		{
			"pt/subscription/s/expireMessages", `{"ledgerId":1,"entryId":2}`, 405,
			"not supported for partitioned-topic", 2,
		},
		{"e/subscription/s/skip/100", "", 204, "", 0},
		{"e/subscription/s/expireMessages/1", "", 409, "for subscription s due to", 0},
		{"e/all_subscription/expireMessages/3600", "", 409, "for subscription read due to", 6},
		{"e/all_subscription/expireMessages/-1", "", 409, "for subscription s due to", 0},
		{"e/subscription/read/expireMessages/1", "", 409, "", 0}, // the previous request expired them
		{"none/all_subscription/expireMessages/1", "", 404, "not found", 0},
		{"e/all_subscription/expireMessages/x", "", 404, "", 0},
	} {
		got := admintest.Do(server, http.MethodPost, "/admin/v2/persistent/public/default/"+x.path,
			"application/json", x.body)
		if got.Code != x.status || !strings.Contains(got.Body.String(), x.part) {
			t.Errorf("%s: %d %q, want %d %q", x.path, got.Code, got.Body, x.status, x.part)
		}

		sub := "s"
		if strings.Contains(x.path, "/read/") || strings.Contains(x.part, "subscription read") {
			sub = "read"
		}

		if actual := topic.Stats().Subscriptions[sub].Backlog; actual != x.left {
			t.Errorf("%s: backlog of %s is %d, want %d", x.path, sub, actual, x.left)
		}
	}

	if st := topic.Stats().Subscriptions["read"]; st.Expired != 6 || st.LastExpire == 0 {
		t.Errorf("expired %d at %d", st.Expired, st.LastExpire)
	}
}

func TestBulkRequestsSkipProtectedSubscriptions(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, o *broker.Options) {
		o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: name == "up"}
		}
	})
	topic := admintest.OpenTopic(t, server, "persistent://public/default/e")
	const base = "/admin/v2/persistent/public/default/e"

	for _, sub := range []string{"s", "up"} {
		if err := topic.Subscriptions().Create(t.Context(), sub, edge.Earliest); err != nil {
			t.Fatal(err)
		}
	}

	admintest.Produce(t, topic, "p", 0, "0", "1").Close(nil)
	left := func(path string, s, up int64) {
		t.Helper()
		admintest.MustDo(t, server, http.MethodPost, path, "", http.StatusNoContent)
		subs := topic.Stats().Subscriptions
		if subs["s"].Backlog != s || subs["up"].Backlog != up {
			t.Errorf("%s: unexpected backlogs s = %d, up = %d", path, subs["s"].Backlog, subs["up"].Backlog)
		}
	}
	left(base+"/all_subscription/expireMessages/-1", 0, 2)
	admintest.Produce(t, topic, "q", 0, "2").Close(nil)
	left("/admin/v2/namespaces/public/default/clearBacklog", 0, 3)
	left("/admin/v2/namespaces/public/default/clearBacklog/up", 0, 0)
}

func TestUnforwardedBacklogRequiresForcedDeletion(t *testing.T) {
	server, _ := admintest.NewServer(t, func(_ *admin.Options, o *broker.Options) {
		o.SystemSubscription = func(_ edge.TopicName, name string) edge.SystemSubscription {
			return edge.SystemSubscription{Protected: true, TrackGaps: name == "up"}
		}
	})
	topic := admintest.OpenTopic(t, server, "persistent://public/default/e")
	const base, parts = "/admin/v2/persistent/public/default/e", "/admin/v2/persistent/public/default/p"
	admintest.MustDo(t, server, http.MethodPut, parts+"/partitions", "2", http.StatusNoContent)
	partition := admintest.OpenTopic(t, server, "persistent://public/default/p-partition-1")
	err := errors.Join(topic.Subscriptions().Create(t.Context(), "up", edge.Earliest),
		topic.Subscriptions().Create(t.Context(), "parked", edge.Earliest),
		partition.Subscriptions().Create(t.Context(), "up", edge.Earliest))
	if err != nil {
		t.Fatal(err)
	}

	admintest.Produce(t, topic, "p", 0, "0", "1").Close(nil)
	admintest.Produce(t, partition, "p", 0, "0").Close(nil)
	admintest.MustDo(t, server, http.MethodDelete, base, "", http.StatusPreconditionFailed)

	for _, c := range []struct{ path, reason string }{
		{
			base + "/subscription/parked",
			"Topic persistent://public/default/e holds dead letters (backlog 2): see wayside uplink dlq list, or delete by force",
		},
		{
			base + "/subscription/up",
			"Topic persistent://public/default/e holds messages for the cloud (subscription up, backlog 2): wait until the uplink has forwarded them, or delete by force",
		},
		{parts + "/partitions", "Topic persistent://public/default/p-partition-1 holds messages for the cloud"},
	} {
		got := admintest.Do(server, http.MethodDelete, c.path, "", "")
		if got.Code != http.StatusPreconditionFailed || !strings.Contains(got.Body.String(), c.reason) {
			t.Errorf("%s: %d %q", c.path, got.Code, got.Body)
		}

		admintest.MustDo(t, server, http.MethodDelete, c.path+"?force=true", "", http.StatusNoContent)
	}
}
