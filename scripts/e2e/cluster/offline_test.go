package cluster

import (
	"path/filepath"
	"testing"

	"wayside/scripts/e2e/harness"
	"wayside/scripts/e2e/offlinetest"
	"wayside/wire/wiretest"
)

func TestClusterCutLinkRaisesOneAlert(t *testing.T) {
	c := findCluster(t)

	offlinetest.Run(t, offlinetest.Cloud{
		Operator:        harness.Endpoint{URL: "pulsar://" + c.proxy, AdminURL: c.proxyAdminURL},
		SuperuserURL:    c.brokers["broker1"].AdminURL,
		KeyFile:         filepath.Join(harness.Env(t, "CLUSTER_HOME"), "secret"),
		BrokerAdminURLs: []string{c.brokers["broker1"].AdminURL, c.brokers["broker2"].AdminURL},
		NewLink: func() *wiretest.Proxy {
			link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: c.proxy})
			harness.Must(t, err)
			t.Cleanup(func() { link.Close() })

			return link
		},
	})
}
