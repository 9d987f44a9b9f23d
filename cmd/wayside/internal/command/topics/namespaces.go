package topics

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

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/units"
)

// NamespacesCommand returns wayside namespaces.
func NamespacesCommand(env *command.Env) *cobra.Command {
	return command.Group("namespaces", "List, inspect, create and delete namespaces",
		namespacesListCommand(env), namespacesShowCommand(env), namespacesCreateCommand(env),
		namespacesDeleteCommand(env))
}

func namespacesListCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:        "list",
		Short:      "List namespaces with their number of topics and size",
		Example:    "  wayside namespaces list --json",
		Args:       command.NoArgs,
		SuggestFor: []string{"ls"},
	}

	return brokerCommand(env, c, func(ctx context.Context, b broker, _ []string) (any, func(), error) {
		all, err := b.Namespaces(ctx)
		return all, func() { printNamespaces(env.Stdout, all) }, err
	})
}

// oneNamespace requires one argument that is a valid namespace name.
func oneNamespace(c *cobra.Command, args []string) error {
	if err := command.Exactly("TENANT/NAMESPACE")(c, args); err != nil {
		return err
	}

	return checkNamespaceName(args[0])
}

func namespacesShowCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:        "show TENANT/NAMESPACE",
		Short:      "Show a namespace's policies and permissions",
		Long:       "Policies have the names and units of Pulsar's admin API. Set them under namespaces in the configuration file.",
		Example:    "  wayside namespaces show public/default",
		Args:       oneNamespace,
		SuggestFor: []string{"policies", "stats", "info", "describe"},
	}

	return brokerCommand(env, c, func(ctx context.Context, b broker, args []string) (any, func(), error) {
		ns, err := b.Namespace(ctx, args[0])
		return ns, func() { ns.print(env.Stdout) }, err
	})
}

func namespacesCreateCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:        "create TENANT/NAMESPACE",
		Short:      "Create a namespace, and its tenant if necessary",
		Example:    "  wayside namespaces create plant/line-1",
		Args:       oneNamespace,
		SuggestFor: []string{"add", "new"},
	}

	return brokerCommand(env, c, func(ctx context.Context, b broker, args []string) (any, func(), error) {
		newTenant, err := b.CreateNamespace(ctx, args[0])
		detail := ""
		if newTenant {
			detail = " in a new tenant"
		}

		return map[string]any{"name": args[0], "newTenant": newTenant}, env.Sentence("namespace %s created%s",
			args[0], detail), err
	})
}

func namespacesDeleteCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "delete TENANT/NAMESPACE",
		Short: "Delete a namespace with its policies and permissions",
		Long: "States how many messages would be discarded and asks for confirmation. " +
			"A namespace that the configuration file defines cannot be deleted.",
		Example:    "  wayside namespaces delete plant/test --force",
		Args:       oneNamespace,
		SuggestFor: []string{"rm", "remove", "drop"},
	}
	yes := command.YesFlag(c)
	force := c.Flags().Bool("force", false,
		"also delete its topics, including messages that have not reached the cloud")

	return brokerCommand(env, c, func(ctx context.Context, b broker, args []string) (any, func(), error) {
		loss, err := b.DeleteNamespace(ctx, args[0], *force, *yes)
		return loss, env.Sentence("namespace %s deleted, discarding %s",
			args[0], units.Count(loss.Messages, "message")), err
	})
}

// checkNamespaceName returns a usage error unless s has the form "tenant/namespace".
func checkNamespaceName(s string) error {
	tenant, namespace, _ := strings.Cut(s, "/")
	if !edge.ValidPart(tenant) || !edge.ValidPart(namespace) {
		return exit.New(exit.Usage, "invalid namespace", s,
			"expected TENANT/NAMESPACE, such as "+command.DefaultNamespace+", of letters, digits and _-=:.")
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
func (b broker) namespaceNames(ctx context.Context) (all []string, err error) {
	var tenants []string
	if err := b.get(ctx, "/admin/v2/tenants", &tenants); err != nil {
		return nil, err
	}

	for _, tenant := range tenants {
		var names []string
		err := b.get(ctx, "/admin/v2/namespaces/"+adminclient.Segment(tenant), &names)
		if err != nil && !isNotFound(err) {
			return nil, err
		}

		all = append(all, names...)
	}

	slices.Sort(all)

	return all, nil
}

func (b broker) namespaceNotFound(ctx context.Context, name string) error {
	known, _ := b.namespaceNames(ctx) // without them, there is only no suggestion
	return command.NotFound("namespace", name, known,
		"see wayside namespaces list, or run wayside namespaces create "+name)
}

// checkNamespace returns an error if a namespace does not exist.
func (b broker) checkNamespace(ctx context.Context, name string) error {
	err := b.get(ctx, namespacePath(name)+"/topics", nil)
	if isNotFound(err) {
		return b.namespaceNotFound(ctx, name)
	}

	return err
}

// Namespaces lists all namespaces.
func (b broker) Namespaces(ctx context.Context) ([]Namespace, error) {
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

func (b broker) countTopics(ctx context.Context, name string) (Namespace, error) {
	topics, err := b.Topics(ctx, topicQuery{Namespace: name})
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

// printNamespaces writes a table of namespaces.
func printNamespaces(w io.Writer, namespaces []Namespace) {
	rows := [][]string{{"NAMESPACE", "TOPICS", "STORED"}}
	for _, ns := range namespaces {
		rows = append(rows, []string{ns.Name, strconv.Itoa(ns.Topics), units.HumanBytes(ns.StoredBytes)})
	}

	tty.Table(w, "", rows)
}

// Namespace returns a namespace with its policies and permissions.
func (b broker) Namespace(ctx context.Context, name string) (ns Namespace, err error) {
	if ns, err = b.countTopics(ctx, name); err != nil {
		return ns, err
	}

	if err := b.get(ctx, namespacePath(name), &ns.Policies); err != nil {
		return ns, err
	}

	hidden := []string{ // The permissions are shown separately, and the others are constants in Wayside.
		"auth_policies", "bundles", "replication_clusters", "deleted", "migrated",
		"offload_threshold", "offload_threshold_in_seconds", "subscription_auth_mode",
	}
	maps.DeleteFunc(ns.Policies, func(key string, value json.RawMessage) bool {
		return slices.Contains(hidden, key) || slices.Contains([]string{"null", "{}", "[]", `""`}, string(value))
	})
	ns.Permissions, err = b.Grants(ctx, Scope{Namespace: name})

	return ns, err
}

// print writes the namespace as text.
func (ns Namespace) print(w io.Writer) {
	printNamespaces(w, []Namespace{ns})
	rows := [][]string{{"POLICY", "VALUE"}}
	for _, key := range slices.Sorted(maps.Keys(ns.Policies)) {
		rows = append(rows, []string{key, string(ns.Policies[key])})
	}

	fmt.Fprintln(w)
	tty.Table(w, "", rows)
	fmt.Fprintln(w)
	printGrants(w, ns.Permissions)
}

// CreateNamespace creates a namespace, and its tenant if necessary. It reports whether it created
// the tenant.
func (b broker) CreateNamespace(ctx context.Context, name string) (newTenant bool, err error) {
	err = b.client.Request(ctx, http.MethodPut, namespacePath(name), nil, nil)
	if !isNotFound(err) {
		return false, failed(err, "create namespace", name)
	}

	var clusters []string
	if err := b.get(ctx, "/admin/v2/clusters", &clusters); err != nil {
		return false, err
	}

	tenant, _, _ := strings.Cut(name, "/")
	info := map[string][]string{"allowedClusters": clusters}
	if err := b.client.Request(ctx, http.MethodPut, "/admin/v2/tenants/"+adminclient.Segment(tenant),
		info, nil); err != nil {
		return false, failed(err, "create tenant", tenant)
	}

	return true, failed(b.client.Request(ctx, http.MethodPut, namespacePath(name), nil, nil), "create namespace", name)
}

// DeleteNamespace deletes a namespace and returns the discarded counts. Without force, it refuses if
// the namespace has topics. The tenant remains.
func (b broker) DeleteNamespace(ctx context.Context, name string, force, yes bool) (Loss, error) {
	topics, err := b.Topics(ctx, topicQuery{Namespace: name})
	if err != nil {
		return Loss{}, err
	}

	sum, err := b.sumStats(ctx, topics, defaultThresholds())
	if err != nil {
		return Loss{}, err
	}

	loss := sum.loss()
	contents := units.Count(distinctTopics(topics), "topic")
	if len(topics) > 0 && !force {
		return Loss{}, exit.New(exit.Failure, "cannot delete namespace", name,
			fmt.Sprintf("it has %s with %s, of which %d still have to reach the cloud; pass --force to delete them too",
				contents, units.Count(loss.Messages, "message"), loss.NotInCloud))
	}

	consequences := loss.describe("Deleting namespace " + name + " with its policies, permissions and " + contents)
	if err := b.env.Confirm(ctx, yes, "delete namespace "+name, consequences...); err != nil {
		return Loss{}, err
	}

	// The first attempt precedes the deletion of any topic, because the broker also refuses for
	// other reasons, such as a namespace that the configuration file defines.
	err = b.client.Request(ctx, http.MethodDelete, namespacePath(name), nil, nil)
	if adminclient.Rejected(err, http.StatusConflict) {
		for i := range topics {
			topic, _ := edge.ParseTopicName(topics[i].Name) // sumStats has checked it
			err := b.client.Request(ctx, http.MethodDelete, topicPath(topic)+"?force=true", nil, nil)
			if err != nil && !isNotFound(err) {
				return loss, failed(err, "delete topic", command.ShortName(topics[i].Name))
			}
		}

		err = b.client.Request(ctx, http.MethodDelete, namespacePath(name), nil, nil)
	}

	if adminclient.Rejected(err, http.StatusConflict) {
		return loss, exit.New(exit.Failure, "cannot delete namespace", name,
			"a client has created a topic in it meanwhile; stop its clients and repeat the command")
	}

	return loss, failed(err, "delete namespace", name)
}
