package metrics_test

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/broker"
)

// labelNames returns the sorted label names of a series, separated by commas.
func labelNames(m *dto.Metric) string {
	var names []string
	for _, l := range m.GetLabel() {
		names = append(names, l.GetName())
	}

	slices.Sort(names)

	return strings.Join(names, ",")
}

func TestMetricsMatchPulsarNames(t *testing.T) {
	server, _ := admintest.NewServer(t)
	admintest.AttachClients(t, admintest.OpenTopic(t, server, "persistent://public/default/t"))
	families := admintest.Scrape(t, server)
	raw, err := os.ReadFile("testdata/metric-names.list")
	if err != nil {
		t.Fatal(err)
	}

	known := map[string]bool{}
	for _, line := range strings.Split(strings.TrimSpace(string(raw)), "\n") {
		if strings.HasPrefix(line, "#") {
			continue
		}

		var name, kind, label string
		if _, err := fmt.Sscan(line, &name, &kind, &label); err != nil {
			t.Fatal(err)
		}

		known[name] = true
		f := families[name]
		if f == nil {
			t.Errorf("%s is missing", name)
			continue
		}

		want := strings.Split(strings.Trim(label, "{}"), ",")
		slices.Sort(want)
		got := labelNames(f.GetMetric()[0])
		if got != strings.Join(want, ",") || strings.ToLower(f.GetType().String()) != kind {
			t.Errorf("%s is a %s with %s, want a %s with %s", name, f.GetType(), got, kind, want)
		}
	}

	for name := range families {
		if strings.HasPrefix(name, "pulsar_") && !known[name] {
			t.Errorf("%s is not a metric of Pulsar", name)
		}

		if !strings.HasPrefix(name, "pulsar_") && !strings.HasPrefix(name, "wayside_") &&
			!strings.HasPrefix(name, "go_") && !strings.HasPrefix(name, "process_") {
			t.Errorf("%s has an unknown prefix", name)
		}
	}
}

func TestMetricsValues(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
		o.Clients = func() int { return 7 }
	})
	const name = "persistent://public/default/t"
	admintest.AttachClients(t, admintest.OpenTopic(t, server, name))
	families := admintest.Scrape(t, server)
	topic := []string{"namespace=public/default", "topic=" + name, "cluster=standalone"}
	for _, want := range []struct {
		name   string
		labels []string
		value  float64
	}{
		{"pulsar_topics_count", []string{"namespace=public/default"}, 1},
		{"pulsar_broker_topics_count", nil, 1},
		{"pulsar_producers_count", topic, 1},
		{"pulsar_consumers_count", topic, 6},
		{"pulsar_subscriptions_count", topic, 5},
		{"pulsar_in_messages_total", topic, 4},
		{"pulsar_in_bytes_total", topic, 15},
		{"pulsar_storage_size", topic, 15},
		{"pulsar_msg_backlog", topic, 20},
		{"pulsar_subscription_back_log", append(topic, "subscription=shared"), 4},
		{"pulsar_subscription_consumers_count", append(topic, "subscription=shared"), 2},
		{"pulsar_out_messages_total", append(topic, "subscription=shared"), 4},
		{"wayside_connections", nil, 7},
		{"wayside_healthy", nil, 1},
		{"wayside_messages_in_total", nil, 4},
	} {
		if got, ok := admintest.MetricValue(families[want.name], want.labels...); !ok || got != want.value {
			t.Errorf("%s%v is %v, %v, want %v", want.name, want.labels, got, ok, want.value)
		}
	}

	if _, ok := admintest.MetricValue(families["pulsar_subscription_back_log"], "subscription=look-fctvo"); ok {
		t.Error("a reader has subscription metrics")
	}

	if got, _ := admintest.MetricValue(families["wayside_memory_share_limit_bytes"], "share=publish"); got <= 0 {
		t.Errorf("limit of the publish share = %v, want > 0", got)
	}
}

func TestMetricsAreBounded(t *testing.T) {
	server, _ := admintest.NewServer(t, func(o *admin.Options, _ *broker.Options) {
		o.MetricsTopics = 3
		o.MetricsSubscriptions = 2
	})
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/namespaces/public/other", "", http.StatusNoContent)

	for _, name := range []string{"default/a", "default/b", "other/c"} {
		admintest.Produce(t, admintest.OpenTopic(t, server, "persistent://public/"+name), "p", 0, "12345").Close(nil)
	}

	sub := "/admin/v2/persistent/public/default/a/subscription/"
	for i := range 2 {
		admintest.MustDo(t, server, http.MethodPut, fmt.Sprint(sub, i), `"earliest"`, http.StatusNoContent)
	}

	count := func(name string) int { return len(admintest.Scrape(t, server)[name].GetMetric()) }
	if n := count("pulsar_storage_size"); n != 3 {
		t.Errorf("got %d topic series, want 3", n)
	}

	if n := count("pulsar_subscription_back_log"); n != 2 {
		t.Errorf("got %d subscription series, want 2", n)
	}

	admintest.MustDo(t, server, http.MethodPut, sub+"2", "", http.StatusNoContent)
	if n := count("pulsar_subscription_back_log"); n != 0 {
		t.Errorf("got %d subscription series above the limit, want 0", n)
	}

	admintest.OpenTopic(t, server, "persistent://public/other/d")
	families := admintest.Scrape(t, server)
	sums := families["pulsar_storage_size"]
	if got := labelNames(sums.GetMetric()[0]); got != "cluster,namespace" || len(sums.GetMetric()) != 2 {
		t.Errorf("got %d series with labels %s, want 2 with cluster,namespace", len(sums.GetMetric()), got)
	}

	if got, _ := admintest.MetricValue(sums, "namespace=public/default"); got != 10 {
		t.Errorf("sum of public/default is %v, want 10", got)
	}

	if got, _ := admintest.MetricValue(families["pulsar_topics_count"], "namespace=public/other"); got != 2 {
		t.Errorf("public/other has %v topics, want 2", got)
	}
}

func TestScrapeLoadsNoTopic(t *testing.T) {
	server, _ := admintest.NewServer(t)
	const name = "persistent://public/default/t"
	topic := admintest.OpenTopic(t, server, name)
	admintest.Produce(t, topic, "p", 0, "12345", "12345").Close(nil)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/t/subscription/s", `"earliest"`,
		http.StatusNoContent)
	admintest.MustDo(t, server, http.MethodPut, "/admin/v2/persistent/public/default/t/unload", "",
		http.StatusNoContent)
	families := admintest.Scrape(t, server)
	if got := server.Options.Broker.Stats().Open; got != 0 {
		t.Errorf("%v topics are open after a scrape", got)
	}

	for name, want := range map[string]float64{
		"pulsar_storage_size":         10,
		"pulsar_subscriptions_count":  1,
		"pulsar_msg_backlog":          2,
		"pulsar_storage_backlog_size": 10,
		"pulsar_producers_count":      0,
	} {
		if got, ok := admintest.MetricValue(families[name], "topic=persistent://public/default/t"); !ok || got != want {
			t.Errorf("%s of an unloaded topic is %v, %v, want %v", name, got, ok, want)
		}
	}
}
