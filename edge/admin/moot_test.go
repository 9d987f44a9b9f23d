package admin

import (
	"net/http"
	"testing"

	"wayside/edge/broker"
)

// What has no effect is kept only where somebody has asked for that, and never what promises safety.
func TestMootPoliciesAreKeptOnRequestAlone(t *testing.T) {
	const ns = "/admin/v2/namespaces/public/default/"
	for keep, want := range map[bool]struct {
		policy, setting int
		told            string
	}{false: {501, 412, "-1"}, true: {204, 200, "60"}} {
		server, _ := newServer(t, func(o *Options, _ *broker.Options) { o.KeepMoot = keep })
		mustDo(t, server, http.MethodPut, ns+"offloadThresholdInSeconds", "60", want.policy)
		if got := string(answerOf(t, server, ns+"offloadThresholdInSeconds")); got != want.told {
			t.Errorf("keep %v: %s is told", keep, got)
		}
		mustDo(t, server, http.MethodPost, "/admin/v2/brokers/configuration/"+autoSubscriptions+"/perhaps", "", want.setting)
		mustDo(t, server, http.MethodPost, ns+"subscriptionAuthMode", `"Prefix"`, 501)
		mustDo(t, server, http.MethodPost, ns+"persistence", `{"bookkeeperEnsemble":3,"bookkeeperWriteQuorum":3,"bookkeeperAckQuorum":2}`, 501)
	}
}

func TestSettingOverHTTPActs(t *testing.T) {
	const settings = "/admin/v2/brokers/configuration/"
	server, _ := newServer(t)
	topic := open(t, server, "persistent://public/default/t")
	mustDo(t, server, http.MethodPost, settings+"superUserRoles/me", "", 412)
	mustDo(t, server, http.MethodPost, settings+autoSubscriptions+"/false", "", 200)
	if got := string(answerOf(t, server, settings+"values")); topic.AutoSubscribes() || got != `{"allowAutoSubscriptionCreation":"false"}` {
		t.Errorf("subscriptions are made: %v, with %s", topic.AutoSubscribes(), got)
	}
	if mustDo(t, server, http.MethodDelete, settings+autoSubscriptions, "", 200); !topic.AutoSubscribes() {
		t.Error("it is not taken back")
	}
}

func TestLoadSheddingExclusionsAreStored(t *testing.T) {
	const settings = "/admin/v2/brokers/configuration/"
	server, _ := newServer(t)
	topic := open(t, server, "persistent://public/default/t")
	mustDo(t, server, http.MethodPost, settings+autoSubscriptions+"/false", "", 200)
	mustDo(t, server, http.MethodPost, settings+"loadBalancerSheddingExcludedNamespaces/acme%2Fplant", "", 200)
	want := `{"allowAutoSubscriptionCreation":"false","loadBalancerSheddingExcludedNamespaces":"acme/plant"}`
	if got := string(answerOf(t, server, settings+"values")); got != want {
		t.Errorf("values = %s, want %s", got, want)
	}
	mustDo(t, server, http.MethodDelete, settings+"loadBalancerSheddingExcludedNamespaces", "", 200)
	want = `{"allowAutoSubscriptionCreation":"false"}`
	if got := string(answerOf(t, server, settings+"values")); got != want || topic.AutoSubscribes() {
		t.Errorf("after DELETE: values = %s, AutoSubscribes = %v; want %s, false", got, topic.AutoSubscribes(), want)
	}
}

func TestRemoveOffloadPolicies(t *testing.T) {
	const ns = "/admin/v2/namespaces/public/default/"
	server, _ := newServer(t, func(o *Options, _ *broker.Options) { o.KeepMoot = true })
	mustDo(t, server, http.MethodPost, ns+"offloadPolicies", `{"managedLedgerOffloadDriver":"aws-s3"}`, 204)
	mustDo(t, server, http.MethodDelete, ns+"removeOffloadPolicies", "", 204)
	if got := answerOf(t, server, ns+"offloadPolicies"); len(got) != 0 {
		t.Errorf("offloadPolicies = %s after removal, want none", got)
	}
}
