package manage

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/units"
)

// CheckNamespaceName returns a usage error unless s has the form "tenant/namespace".
func CheckNamespaceName(s string) error {
	tenant, namespace, _ := strings.Cut(s, "/")
	if !edge.ValidPart(tenant) || !edge.ValidPart(namespace) {
		return exit.New(exit.Usage, "invalid namespace", s, "expected TENANT/NAMESPACE, such as "+DefaultNamespace+", of letters, digits and _-=:.")
	}
	return nil
}

// Namespace describes a namespace.
type Namespace struct {
	Name        string `json:"name"`
	Topics      int    `json:"topics"` // a partitioned topic counts once
	StoredBytes int64  `json:"storedBytes"`

	// A listing omits the following fields.

	Policies    map[string]json.RawMessage `json:"policies,omitzero"` // those that are set, as in Pulsar's admin API
	Permissions []Grant                    `json:"permissions,omitzero"`
}

// namespaceNames returns the names of all namespaces, sorted.
func (b Broker) namespaceNames(ctx context.Context) (all []string, err error) {
	var tenants []string
	if err := b.get(ctx, "/admin/v2/tenants", &tenants); err != nil {
		return nil, err
	}
	for _, tenant := range tenants {
		var names []string
		if err := b.get(ctx, "/admin/v2/namespaces/"+adminclient.Segment(tenant), &names); err != nil && !isNotFound(err) {
			return nil, err
		}
		all = append(all, names...)
	}
	slices.Sort(all)
	return all, nil
}

func (b Broker) namespaceNotFound(ctx context.Context, name string) error {
	known, _ := b.namespaceNames(ctx) // without them, there is only no suggestion
	return notFound("namespace", name, known, "see wayside namespaces, or run wayside namespaces create "+name)
}

// checkNamespace returns an error if a namespace does not exist.
func (b Broker) checkNamespace(ctx context.Context, name string) error {
	err := b.get(ctx, namespacePath(name)+"/topics", nil)
	if isNotFound(err) {
		return b.namespaceNotFound(ctx, name)
	}
	return err
}

// Namespaces lists all namespaces.
func (b Broker) Namespaces(ctx context.Context) ([]Namespace, error) {
	names, err := b.namespaceNames(ctx)
	if err != nil {
		return nil, err
	}
	all := make([]Namespace, len(names))
	for i, name := range names {
		if all[i], err = b.countTopics(ctx, name); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (b Broker) countTopics(ctx context.Context, name string) (Namespace, error) {
	topics, err := b.Topics(ctx, TopicQuery{Namespace: name})
	ns := Namespace{Name: name, Topics: distinctTopics(topics)}
	for i := range topics {
		ns.StoredBytes += topics[i].StoredBytes
	}
	return ns, err
}

// distinctTopics returns the number of topics in rows. All partitions of a topic count as one.
func distinctTopics(rows []console.TopicRow) int {
	topics := map[edge.TopicName]bool{}
	for i := range rows {
		name, _ := edge.ParseTopicName(rows[i].Name) // the broker lists only valid names
		name, _ = name.Partition()
		topics[name] = true
	}
	return len(topics)
}

// PrintNamespaces writes a table of namespaces.
func PrintNamespaces(w io.Writer, namespaces []Namespace) {
	rows := [][]string{{"NAMESPACE", "TOPICS", "STORED"}}
	for _, ns := range namespaces {
		rows = append(rows, []string{ns.Name, strconv.Itoa(ns.Topics), units.HumanBytes(ns.StoredBytes)})
	}
	tty.Table(w, "", rows)
}

// Namespace returns a namespace with its policies and permissions.
func (b Broker) Namespace(ctx context.Context, name string) (ns Namespace, err error) {
	if ns, err = b.countTopics(ctx, name); err != nil {
		return ns, err
	}
	if err := b.get(ctx, namespacePath(name), &ns.Policies); err != nil {
		return ns, err
	}
	maps.DeleteFunc(ns.Policies, func(key string, value json.RawMessage) bool {
		return slices.Contains([]string{"auth_policies", "bundles", "replication_clusters"}, key) ||
			slices.Contains([]string{"null", "{}", "[]", `""`}, string(value))
	})
	ns.Permissions, err = b.Grants(ctx, Scope{Namespace: name})
	return ns, err
}

// Print writes the namespace as text.
func (ns Namespace) Print(w io.Writer) {
	PrintNamespaces(w, []Namespace{ns})
	rows := [][]string{{"POLICY", "VALUE"}}
	for _, key := range slices.Sorted(maps.Keys(ns.Policies)) {
		rows = append(rows, []string{key, string(ns.Policies[key])})
	}
	fmt.Fprintln(w)
	tty.Table(w, "", rows)
	fmt.Fprintln(w)
	PrintGrants(w, ns.Permissions)
}

// CreateNamespace creates a namespace, and its tenant if necessary. It reports whether it created
// the tenant.
func (b Broker) CreateNamespace(ctx context.Context, name string) (newTenant bool, err error) {
	err = b.Client.Request(ctx, http.MethodPut, namespacePath(name), nil, nil)
	if !isNotFound(err) {
		return false, failed(err, "create namespace", name)
	}
	var clusters []string
	if err := b.get(ctx, "/admin/v2/clusters", &clusters); err != nil {
		return false, err
	}
	tenant, _, _ := strings.Cut(name, "/")
	if err := b.Client.Request(ctx, http.MethodPut, "/admin/v2/tenants/"+adminclient.Segment(tenant), map[string][]string{"allowedClusters": clusters}, nil); err != nil {
		return false, failed(err, "create tenant", tenant)
	}
	return true, failed(b.Client.Request(ctx, http.MethodPut, namespacePath(name), nil, nil), "create namespace", name)
}

// DeleteNamespace deletes a namespace and returns the discarded counts. Without force, it refuses if
// the namespace has topics. The tenant remains.
func (b Broker) DeleteNamespace(ctx context.Context, name string, force bool, confirm Confirm) (Loss, error) {
	topics, err := b.Topics(ctx, TopicQuery{Namespace: name})
	if err != nil {
		return Loss{}, err
	}
	sum, err := b.sumStats(ctx, topics, DefaultThresholds())
	if err != nil {
		return Loss{}, err
	}
	loss, contents := sum.loss(), units.Count(distinctTopics(topics), "topic")
	if len(topics) > 0 && !force {
		return Loss{}, exit.New(exit.Failure, "cannot delete namespace", name, fmt.Sprintf("it has %s with %s, of which %d still have to reach the cloud; pass --force to delete them too",
			contents, units.Count(loss.Messages, "message"), loss.NotInCloud))
	}
	if err := confirm("delete namespace "+name, loss.describe("Deleting namespace "+name+" with its policies, permissions and "+contents)...); err != nil {
		return Loss{}, err
	}
	// The first attempt precedes the deletion of any topic, because the broker also refuses for
	// other reasons, such as a namespace that the configuration file defines.
	err = b.Client.Request(ctx, http.MethodDelete, namespacePath(name), nil, nil)
	if adminclient.Rejected(err, http.StatusConflict) {
		for i := range topics {
			topic, _ := edge.ParseTopicName(topics[i].Name) // sumStats has checked it
			if err := b.Client.Request(ctx, http.MethodDelete, topicPath(topic)+"?force=true", nil, nil); err != nil && !isNotFound(err) {
				return loss, failed(err, "delete topic", ShortName(topics[i].Name))
			}
		}
		err = b.Client.Request(ctx, http.MethodDelete, namespacePath(name), nil, nil)
	}
	if adminclient.Rejected(err, http.StatusConflict) {
		return loss, exit.New(exit.Failure, "cannot delete namespace", name, "a client has created a topic in it meanwhile; stop its clients and repeat the command")
	}
	return loss, failed(err, "delete namespace", name)
}
