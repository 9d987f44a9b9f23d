package tenancy_test

import (
	"encoding/json"
	"net/http"
	"testing"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

const autoSubscriptions = "allowAutoSubscriptionCreation"

func TestDynamicSettingTakesEffect(t *testing.T) {
	const settings = "/admin/v2/brokers/configuration/"
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.MustDo(t, server, http.MethodPost, settings+"superUserRoles/me", "", 412)
	admintest.MustDo(t, server, http.MethodPost, settings+autoSubscriptions+"/false", "", 200)
	got := string(admintest.Get(t, server, settings+"values"))
	if topic.AutoSubscribes() || got != `{"allowAutoSubscriptionCreation":"false"}` {
		t.Errorf("AutoSubscribes = %v with values %s, want false", topic.AutoSubscribes(), got)
	}

	if admintest.MustDo(t, server, http.MethodDelete, settings+autoSubscriptions, "", 200); !topic.AutoSubscribes() {
		t.Error("AutoSubscribes = false after DELETE, want true")
	}
}

func TestLoadSheddingExclusionsAreStored(t *testing.T) {
	const settings = "/admin/v2/brokers/configuration/"
	server, _ := admintest.NewServer(t)
	topic := admintest.OpenTopic(t, server, "persistent://public/default/t")
	admintest.MustDo(t, server, http.MethodPost, settings+autoSubscriptions+"/false", "", 200)
	admintest.MustDo(t, server, http.MethodPost,
		settings+"loadBalancerSheddingExcludedNamespaces/acme%2Fplant", "", 200)
	want := `{"allowAutoSubscriptionCreation":"false","loadBalancerSheddingExcludedNamespaces":"acme/plant"}`
	if got := string(admintest.Get(t, server, settings+"values")); got != want {
		t.Errorf("values = %s, want %s", got, want)
	}

	admintest.MustDo(t, server, http.MethodDelete, settings+"loadBalancerSheddingExcludedNamespaces", "", 200)
	want = `{"allowAutoSubscriptionCreation":"false"}`
	if got := string(admintest.Get(t, server, settings+"values")); got != want || topic.AutoSubscribes() {
		t.Errorf("after DELETE: values = %s, AutoSubscribes = %v; want %s, false", got, topic.AutoSubscribes(), want)
	}
}

func TestRuntimeConfiguration(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, bo *broker.Options) {
		o.Cluster = "gateway"
		bo.MaxMessageSize = 1 << 20
	})
	var got map[string]string
	if err := json.Unmarshal(admintest.Get(t, server, "/admin/v2/brokers/configuration/runtime"), &got); err != nil {
		t.Fatal(err)
	}

	if got["clusterName"] != "gateway" || got["maxMessageSize"] != "1048576" ||
		got["allowAutoTopicCreation"] != "true" {
		t.Errorf("%v", got)
	}
}
