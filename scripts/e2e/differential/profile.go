package main

import (
	"fmt"
	"net/http"
	"path/filepath"

	"wayside/scripts/e2e/harness"
)

// A profile is a broker configuration that scenarios can request. It is a namespace with policies
// on Pulsar, and a separate instance of Wayside.
type profile struct {
	name      string
	namespace string
	policies  [][2]string // Pulsar: the path below the namespace and the request body
	set       []string    // Wayside: "key=value" settings
}

// profiles returns all profiles. The first is the default.
func profiles() []profile {
	return []profile{
		{name: "", namespace: "public/default"},
		{
			name:      "dedup",
			namespace: "public/dedup",
			policies:  [][2]string{{"deduplication", "true"}},
			set:       []string{"topics.deduplication=true"},
		},
		{
			name:      "fixed",
			namespace: "public/fixed",
			policies:  [][2]string{{"autoTopicCreation", `{"allowAutoTopicCreation":false}`}},
			set:       []string{"topics.auto_create=false"},
		},
		// Pulsar's REST producer fails with deduplication
		{name: "rest", namespace: "public/rest", policies: [][2]string{{"deduplication", "false"}}},
		{
			name:      "trimmed",
			namespace: "public/trimmed",
			set:       []string{"storage.keep_acked=0", "topics.backlog_check_interval=1s"},
		},
	}
}

// start starts a Wayside instance with the profile's settings and its data below dir.
func (p *profile) start(bin, dir string) (*harness.Process, error) {
	return harness.Start(harness.Config{
		Command: []string{bin}, Dir: filepath.Join(dir, "wayside-"+p.name),
		Args: harness.Set(append([]string{"limits.memory=128MiB", "log.level=warn", "topics.transactions=true"},
			p.set...)...),
	})
}

// prepare creates the namespaces on both brokers and makes Pulsar load their bundles. Pulsar
// rejects topics in a bundle that has never been looked up.
func prepare(pulsar *broker, instances map[string]*broker) error {
	for _, s := range profiles() {
		path := "/admin/v2/namespaces/" + s.namespace
		for _, b := range []*broker{pulsar, instances[s.name]} {
			code, body, err := b.Do(http.MethodPut, path, "")
			if err != nil || (code/100 != 2 && code != http.StatusConflict) {
				return fmt.Errorf("create %s: %d %s %v", s.namespace, code, body, err)
			}
		}

		for _, p := range s.policies {
			if code, body, err := pulsar.Do(http.MethodPost, path+"/"+p[0], p[1]); err != nil || code/100 != 2 {
				return fmt.Errorf("set %s of %s: %d %s %v", p[0], s.namespace, code, body, err)
			}
		}

		for i := range 40 {
			_, _, err := pulsar.Do(http.MethodGet,
				fmt.Sprintf("/lookup/v2/topic/persistent/%s/any-%d", s.namespace, i), "")
			if err != nil {
				return err
			}
		}
	}

	// Pulsar also starts its transaction coordinator only after a lookup.
	_, _, err := pulsar.Do(http.MethodGet,
		"/lookup/v2/topic/persistent/pulsar/system/transaction_coordinator_assign-partition-0", "")

	return err
}
