package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/manage"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/units"
)

func (a *App) namespacesCommand() *cobra.Command {
	c := a.listNamespaces(&cobra.Command{
		Use: "namespaces", Short: "List, inspect, create and delete namespaces", Long: "Without a subcommand, it lists them.",
		Example: "  wayside namespaces", Args: unknownCommand,
	})
	list := a.listNamespaces(&cobra.Command{
		Use: "list", Short: "List namespaces with their number of topics and size",
		Example: "  wayside namespaces list --json", Args: noArgs, SuggestFor: []string{"ls"},
	})
	c.AddCommand(list, a.namespacesShowCommand(), a.namespacesCreateCommand(), a.namespacesDeleteCommand())
	return c
}

func (a *App) listNamespaces(c *cobra.Command) *cobra.Command {
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, _ []string) (any, func(), error) {
		all, err := b.Namespaces(ctx)
		return all, func() { manage.PrintNamespaces(a.Stdout, all) }, err
	})
}

// oneNamespace requires one argument that is a valid namespace name.
func oneNamespace(c *cobra.Command, args []string) error {
	if err := exactlyOne("TENANT/NAMESPACE")(c, args); err != nil {
		return err
	}
	return manage.CheckNamespaceName(args[0])
}

func (a *App) namespacesShowCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "show TENANT/NAMESPACE",
		Short:      "Show a namespace's policies and permissions",
		Long:       "Policies have the names and units of Pulsar's admin API. Set them under namespaces in the configuration file.",
		Example:    "  wayside namespaces show public/default",
		Args:       oneNamespace,
		SuggestFor: []string{"policies", "stats", "info", "describe"},
	}
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		ns, err := b.Namespace(ctx, args[0])
		return ns, func() { ns.Print(a.Stdout) }, err
	})
}

func (a *App) namespacesCreateCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "create TENANT/NAMESPACE",
		Short:      "Create a namespace, and its tenant if necessary",
		Example:    "  wayside namespaces create plant/line-1",
		Args:       oneNamespace,
		SuggestFor: []string{"add", "new"},
	}
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		newTenant, err := b.CreateNamespace(ctx, args[0])
		detail := ""
		if newTenant {
			detail = " in a new tenant"
		}
		return map[string]any{"name": args[0], "newTenant": newTenant}, a.sentence("namespace %s created%s", args[0], detail), err
	})
}

func (a *App) namespacesDeleteCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "delete TENANT/NAMESPACE",
		Short:      "Delete a namespace with its policies and permissions",
		Long:       "States how many messages would be discarded and asks for confirmation. A namespace that the configuration file defines cannot be deleted.",
		Example:    "  wayside namespaces delete plant/test --force",
		Args:       oneNamespace,
		SuggestFor: []string{"rm", "remove", "drop"},
	}
	yes, force := yesFlag(c), c.Flags().Bool("force", false, "also delete its topics, including messages that have not reached the cloud")
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (any, func(), error) {
		loss, err := b.DeleteNamespace(ctx, args[0], *force, a.confirmFunc(ctx, *yes))
		return loss, a.sentence("namespace %s deleted, discarding %s", args[0], units.Count(loss.Messages, "message")), err
	})
}

func (a *App) permissionsCommand() *cobra.Command {
	return group("permissions", "Grant, revoke and list the permissions of roles",
		a.permissionsListCommand(), a.permissionsGrantCommand(), a.permissionsRevokeCommand())
}

// scopedCommand is like manageCommand, for a command with the flags --namespace and --topic.
// fallback is the namespace that applies without them.
func (a *App) scopedCommand(c *cobra.Command, fallback string, run func(context.Context, manage.Broker, manage.Scope, []string) (any, func(), error)) *cobra.Command {
	namespace := c.Flags().String("namespace", "", "use all topics in `TENANT/NAMESPACE` (default: "+cmp.Or(fallback, "all namespaces")+")")
	topic := c.Flags().String("topic", "", "use only `TOPIC`, which must exist")
	return a.manageCommand(c, func(ctx context.Context, b manage.Broker, args []string) (result any, text func(), err error) {
		scope := manage.Scope{Namespace: fallback}
		switch { // an empty value is an error, because it must not widen the scope
		case c.Flags().Changed("topic") && c.Flags().Changed("namespace"):
			err = usageError(c, "--namespace and --topic", "specify only one, as in --topic TENANT/NAMESPACE/TOPIC; ")
		case c.Flags().Changed("topic"):
			scope.Topic, err = parseTopicName(*topic)
			scope.Namespace = scope.Topic.NamespaceName()
		case c.Flags().Changed("namespace"):
			scope.Namespace, err = *namespace, manage.CheckNamespaceName(*namespace)
		}
		if err != nil {
			return nil, nil, err
		}
		if result, text, err = run(ctx, b, scope, args); err == nil && b.IgnoresPermissions(ctx) {
			fmt.Fprintln(a.Stderr, "note: permissions have no effect until auth.enabled is set")
		}
		return result, text, err
	})
}

func (a *App) permissionsListCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "list",
		Short:      "List the permissions on namespaces and topics",
		Long:       "Superusers and tenant administrators need no permissions and are not listed.",
		Example:    "  wayside permissions list\n  wayside permissions list --topic temperature",
		Args:       noArgs,
		SuggestFor: []string{"ls", "show"},
	}
	return a.scopedCommand(c, "", func(ctx context.Context, b manage.Broker, scope manage.Scope, _ []string) (any, func(), error) {
		grants, err := b.Grants(ctx, scope)
		return grants, func() { manage.PrintGrants(a.Stdout, grants) }, err
	})
}

// roleAndActions requires a role, followed by at least minActions valid actions.
func roleAndActions(minActions int) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) == 0 || args[0] == "" {
			return usageError(c, "missing ROLE", "")
		}
		if len(args) <= minActions {
			return usageError(c, "missing ACTION", "expected produce or consume; ")
		}
		for _, action := range splitActions(args[1:]) {
			if err := oneOf("action", action, "produce", "consume"); err != nil {
				return err
			}
		}
		return nil
	}
}

// splitActions splits arguments at commas, which pulsar-admin uses to separate actions.
func splitActions(args []string) (actions []string) {
	for _, arg := range args {
		actions = append(actions, strings.Split(arg, ",")...)
	}
	return actions
}

func (a *App) permissionsGrantCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "grant ROLE ACTION...",
		Short:      "Allow a role to produce or consume",
		Long:       "ACTION is produce or consume. The role keeps the actions that it already has. The change applies immediately.",
		Example:    "  wayside permissions grant pump-7 produce\n  wayside permissions grant display produce consume --namespace plant/line-1\n  wayside permissions grant display consume --topic temperature",
		Args:       roleAndActions(1),
		SuggestFor: []string{"add", "allow", "create"},
	}
	return a.scopedCommand(c, manage.DefaultNamespace, func(ctx context.Context, b manage.Broker, scope manage.Scope, args []string) (any, func(), error) {
		g, err := b.Grant(ctx, scope, args[0], splitActions(args[1:]))
		return g, a.sentence("%s", g), err
	})
}

func (a *App) permissionsRevokeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:        "revoke ROLE [ACTION...]",
		Short:      "Remove permissions from a role",
		Long:       "ACTION is produce or consume; the default is all. Producers and consumers that lose their permission are closed immediately. Permissions on a namespace and on its topics are revoked separately.",
		Example:    "  wayside permissions revoke pump-7\n  wayside permissions revoke display produce --namespace plant/line-1",
		Args:       roleAndActions(0),
		SuggestFor: []string{"rm", "remove", "delete", "deny"},
	}
	return a.scopedCommand(c, manage.DefaultNamespace, func(ctx context.Context, b manage.Broker, scope manage.Scope, args []string) (any, func(), error) {
		g, others, err := b.Revoke(ctx, scope, args[0], splitActions(args[1:]))
		if err != nil {
			return nil, nil, err
		}
		for _, other := range others {
			fmt.Fprintln(a.Stderr, "note: another permission remains:", tty.Escape(other.String()))
		}
		return g, a.sentence("%s", g), nil
	})
}
