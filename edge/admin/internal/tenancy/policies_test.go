package tenancy_test

import (
	"net/http"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Pulsar accepts booleans and numbers as JSON strings, and the Go admin client sends some that way.
func TestPoliciesAcceptQuotedValues(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.OpenTopic(t, server, "persistent://public/default/t")

	for _, c := range []struct{ method, path, body, want string }{
		{"POST", admintest.NamespacePath + "/encryptionRequired", `"true"`, "true"},
		{"POST", admintest.NamespacePath + "/encryptionRequired", `"false"`, "false"},
		{"POST", admintest.NamespacePath + "/deduplication", `"TRUE"`, "true"},
		{"POST", admintest.NamespacePath + "/schemaValidationEnforced", `"true"`, "true"},
		{"POST", admintest.NamespacePath + "/isAllowAutoUpdateSchema", `"False"`, "false"},
		{
			"POST", admintest.NamespacePath + "/autoSubscriptionCreation",
			`{"allowAutoSubscriptionCreation":"true"}`, ":true",
		},
		{"POST", admintest.NamespacePath + "/messageTTL", `"60"`, "60"},
		{"POST", admintest.NamespacePath + "/messageTTL", `6e1`, "60"},
		{"PUT", admintest.NamespacePath + "/compactionThreshold", `9223372036854775807`, "9223372036854775807"},
		{"POST", admintest.TopicPath + "/deduplicationEnabled", `"true"`, "true"},
		{"POST", admintest.TopicPath + "/schemaValidationEnforced", `"false"`, "false"},
		{"POST", admintest.TopicPath + "/delayedDelivery", `{"active":"true","tickTime":"5"}`, `"active":true`},
	} {
		if got := admintest.Do(server, c.method, c.path, "", c.body); got.Code != http.StatusNoContent {
			t.Errorf("%s %s: %d %s", c.path, c.body, got.Code, got.Body)
		} else if got := string(admintest.Get(t, server, c.path)); !strings.Contains(got, c.want) {
			t.Errorf("%s is %s after %s, want %s", c.path, got, c.body, c.want)
		}
	}

	admintest.MustDo(t, server, http.MethodPost, admintest.NamespacePath+"/deduplication", `"yes"`,
		http.StatusBadRequest)
}

func TestUnsetPolicyReturns200WithoutBody(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.OpenTopic(t, server, "persistent://public/default/t")

	for _, path := range []string{
		"persistent/public/default/t/retention",
		"persistent/public/default/t/messageTTL",
		"persistent/public/default/t/maxProducers",
		"persistent/public/default/t/dispatchRate",
		"namespaces/public/default/retention",
		"namespaces/public/default/messageTTL",
	} {
		got := admintest.Do(server, http.MethodGet, "/admin/v2/"+path, "", "")
		if got.Code != http.StatusOK || got.Body.Len() != 0 {
			t.Errorf("%s: %d %q", path, got.Code, got.Body)
		}
	}
}

func TestNullPoliciesAreUnset(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/namespaces/public/nulls",
		`{"bundles":{"boundaries":null,"numBundles":2},
		"backlog_quota_map":null,"retention_policies":null,"message_ttl_in_seconds":null,"topicDispatchRate":null,"auth_policies":null,
		"schema_compatibility_strategy":null,"autoTopicCreationOverride":null,"deduplicationEnabled":null}`,
		http.StatusNoContent)
	got := admintest.Do(server, http.MethodGet, "/admin/v2/namespaces/public/nulls/retention", "", "")
	if got.Code != http.StatusOK || got.Body.Len() != 0 {
		t.Errorf("%d %q", got.Code, got.Body)
	}
}

func TestTopicTTLIsAQueryParameter(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.OpenTopic(t, server, "persistent://public/default/t")
	const path = "/admin/v2/persistent/public/default/t/messageTTL"
	admintest.MustDo(t, server, http.MethodPost, path+"?messageTTL=60", "", http.StatusNoContent)
	if got := admintest.Do(server, http.MethodGet, path, "", ""); got.Body.String() != "60" {
		t.Errorf("%d %q", got.Code, got.Body)
	}
}

// Policies that promise security or durability are rejected even with the option.
func TestUnsupportedPoliciesAreStoredOnlyIfConfigured(t *testing.T) {
	const ns = "/admin/v2/namespaces/public/default/"
	for ignore, want := range map[bool]struct {
		policy, setting int
		told            string
	}{false: {501, 412, "-1"}, true: {204, 200, "60"}} {
		server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
			o.IgnoreUnsupportedPolicies = ignore
		})
		admintest.MustDo(t, server, http.MethodPut, ns+"offloadThresholdInSeconds", "60", want.policy)
		if got := string(admintest.Get(t, server, ns+"offloadThresholdInSeconds")); got != want.told {
			t.Errorf("IgnoreUnsupportedPolicies = %v: unexpected value %s", ignore, got)
		}

		admintest.MustDo(t, server, http.MethodPost,
			"/admin/v2/brokers/configuration/"+autoSubscriptions+"/perhaps", "", want.setting)
		admintest.MustDo(t, server, http.MethodPost, ns+"subscriptionAuthMode", `"Prefix"`, 501)
		admintest.MustDo(t, server, http.MethodPost, ns+"persistence",
			`{"bookkeeperEnsemble":3,"bookkeeperWriteQuorum":3,"bookkeeperAckQuorum":2}`, 501)
	}
}

func TestRemoveOffloadPolicies(t *testing.T) {
	const ns = "/admin/v2/namespaces/public/default/"
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
		o.IgnoreUnsupportedPolicies = true
	})
	admintest.MustDo(t, server, http.MethodPost, ns+"offloadPolicies", `{"managedLedgerOffloadDriver":"aws-s3"}`, 204)
	admintest.MustDo(t, server, http.MethodDelete, ns+"removeOffloadPolicies", "", 204)
	if got := admintest.Get(t, server, ns+"offloadPolicies"); len(got) != 0 {
		t.Errorf("offloadPolicies = %s after removal, want none", got)
	}
}

func TestEmptyListDoesNotUnsetOtherPolicies(t *testing.T) {
	server, _ := admintest.NewServer(t)
	for _, policy := range []string{"retention", "messageTTL", "schemaValidationEnforced"} {
		admintest.MustDo(t, server, "POST", admintest.NamespacePath+"/"+policy, "[]", 400)
	}
}
