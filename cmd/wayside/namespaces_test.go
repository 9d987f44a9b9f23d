package main

import (
	"reflect"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/config"
)

// What the file says of a namespace holds and is the file's; the rest is the store's.
func TestNamespacesOfTheFile(t *testing.T) {
	const ns = " /admin/v2/namespaces/plant/line"
	cmdtest.ChdirWithConfig(t, "namespaces:\n  plant/line: {ttl: 1h, retention: 90s, quota: 1KiB, when_full: fail}\n  plant/bare:\n")
	b := serve(t, "data", "-c", "f.yaml")
	b.answers("GET /admin/v2/namespaces/plant", 200, `["plant/bare","plant/line"]`)
	b.answers("GET"+ns+"/retention", 200, `{"retentionTimeInMinutes":2,"retentionSizeInMB":-1}`)
	b.answers("GET"+ns+"/backlogQuotaMap", 200, "producer_exception")
	b.answers("POST"+ns+"/messageTTL 60", 405, "The ttl of plant/line is set in the configuration file")
	b.answers("DELETE"+ns+"/retention", 405, "configuration file")
	b.answers("DELETE /admin/v2/namespaces/plant/bare", 405, "configuration file")
	b.answers("POST"+ns+"/messageTTL 3600", 204, "")
	b.answers("POST"+ns+"/deduplication true", 204, "")
	b.answers("GET"+ns+"/messageTTL", 200, "3600")
	b.end()
	b = serve(t, "data")
	b.answers("GET"+ns+"/deduplication", 200, "true")
	if _, ttl := b.get(ns[1:] + "/messageTTL"); ttl != "" {
		t.Errorf("a time to live of %s outlives its line in the file", ttl)
	}
	b.answers("POST"+ns+"/messageTTL 77", 204, "")
	b.end()
	b = serve(t, "data", "-c", "f.yaml")
	b.answers("DELETE"+ns+"/deduplication", 204, "")
	b.end()
	serve(t, "data").answers("GET"+ns+"/messageTTL", 200, "77") // it lay under the file's

	cmdtest.WriteFile(t, "shown.yaml", []byte(command(t, "", "config", "show", "-c", "f.yaml").stdout))
	written, _ := config.Load("f.yaml", nil, cmdtest.Env())
	if shown, err := config.Load("shown.yaml", nil, cmdtest.Env()); err != nil || !reflect.DeepEqual(shown.Namespaces, written.Namespaces) {
		t.Errorf("shown as %+v, %v", shown.Namespaces, err)
	}
}
