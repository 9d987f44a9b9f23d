package manage

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
)

// Scope is a namespace, or a topic in it. The zero value means all namespaces.
type Scope struct {
	Namespace string
	Topic     edge.TopicName // zero for the whole namespace
}

func (s Scope) isTopic() bool { return s.Topic != edge.TopicName{} }

// Grant is the permission of a role on a namespace or on one of its topics.
type Grant struct {
	Role      string   `json:"role"`
	Actions   []string `json:"actions"`
	Namespace string   `json:"namespace"`
	Topic     string   `json:"topic,omitempty"` // "" for the whole namespace
}

func (g Grant) scope() string {
	if g.Topic != "" {
		return "topic " + ShortName(g.Topic)
	}
	return "namespace " + g.Namespace
}

// String describes the grant in a sentence.
func (g Grant) String() string {
	if len(g.Actions) == 0 {
		return fmt.Sprintf("role %s has no permissions on %s", g.Role, g.scope())
	}
	return fmt.Sprintf("role %s may %s on %s", g.Role, strings.Join(g.Actions, " and "), g.scope())
}

// Grants returns the permissions that apply within a scope. For a topic, they include those on its
// namespace.
func (b Broker) Grants(ctx context.Context, scope Scope) (grants []Grant, err error) {
	namespaces := []string{scope.Namespace}
	if scope.Namespace == "" {
		namespaces, err = b.namespaceNames(ctx)
	} else if scope.isTopic() {
		_, err = b.Partitions(ctx, scope.Topic)
	}
	if err != nil {
		return nil, err
	}
	base, _ := scope.Topic.Partition()
	grants = []Grant{}
	for _, namespace := range namespaces {
		var policies struct {
			Auth struct {
				Namespace map[string][]string            `json:"namespace_auth"`
				Topics    map[string]map[string][]string `json:"destination_auth"`
			} `json:"auth_policies"`
		}
		if err := b.get(ctx, namespacePath(namespace), &policies); isNotFound(err) {
			return nil, b.namespaceNotFound(ctx, namespace)
		} else if err != nil {
			return nil, err
		}
		for role, actions := range policies.Auth.Namespace {
			grants = append(grants, Grant{role, actions, namespace, ""})
		}
		for topic, roles := range policies.Auth.Topics {
			for role, actions := range roles {
				if !scope.isTopic() || topic == scope.Topic.String() || topic == base.String() {
					grants = append(grants, Grant{role, actions, namespace, topic})
				}
			}
		}
	}
	slices.SortFunc(grants, func(a, b Grant) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Role, b.Role))
	})
	return grants, nil
}

// PrintGrants writes a table of permissions.
func PrintGrants(w io.Writer, grants []Grant) {
	if len(grants) == 0 {
		fmt.Fprintln(w, "no permissions granted")
		return
	}
	rows := [][]string{{"ROLE", "ACTIONS", "ON"}}
	for _, g := range grants {
		rows = append(rows, []string{g.Role, strings.Join(g.Actions, ","), g.scope()})
	}
	tty.Table(w, "", rows)
}

// Grant adds actions to those that a role has on a scope, and returns the result.
func (b Broker) Grant(ctx context.Context, scope Scope, role string, actions []string) (Grant, error) {
	grants, err := b.Grants(ctx, scope)
	if err != nil {
		return Grant{}, err
	}
	g, _ := splitGrants(grants, scope, role)
	g.Actions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.Actions, actions))))
	return g, b.putGrant(ctx, scope, g)
}

// Revoke removes actions, or all if there are none, from those that a role has on a scope. It
// returns the result, and the role's other permissions that still apply within the scope.
func (b Broker) Revoke(ctx context.Context, scope Scope, role string, actions []string) (g Grant, others []Grant, err error) {
	grants, err := b.Grants(ctx, scope)
	if err != nil {
		return g, nil, err
	}
	g, others = splitGrants(grants, scope, role)
	if len(g.Actions) == 0 && len(others) > 0 {
		return g, nil, exit.New(exit.Failure, "nothing to revoke", g.String(), others[0].String()+"; revoke it there")
	}
	if len(g.Actions) == 0 {
		var roles []string
		for _, other := range grants {
			roles = append(roles, other.Role)
		}
		return g, nil, notFound("role", role, roles, "it has no permissions on "+g.scope()+"; see wayside permissions list")
	}
	g.Actions = slices.DeleteFunc(g.Actions, func(a string) bool { return len(actions) == 0 || slices.Contains(actions, a) })
	return g, others, b.putGrant(ctx, scope, g)
}

// splitGrants returns the grant of a role on exactly that scope, which may have no actions, and the
// role's other grants.
func splitGrants(grants []Grant, scope Scope, role string) (exact Grant, others []Grant) {
	exact = Grant{Role: role, Namespace: scope.Namespace}
	if scope.isTopic() {
		exact.Topic = scope.Topic.String()
	}
	for _, g := range grants {
		if g.Role == role && g.Topic == exact.Topic {
			exact = g
		} else if g.Role == role && len(g.Actions) > 0 {
			others = append(others, g)
		}
	}
	return exact, others
}

func (b Broker) putGrant(ctx context.Context, scope Scope, g Grant) error {
	path, method, body := namespacePath(scope.Namespace), http.MethodPost, any(g.Actions)
	if scope.isTopic() {
		path = topicPath(scope.Topic)
	}
	if len(g.Actions) == 0 {
		method, body = http.MethodDelete, nil
	}
	return failed(b.Client.Request(ctx, method, path+"/permissions/"+adminclient.Segment(g.Role), body, nil), "change the permissions", g.scope())
}

// IgnoresPermissions reports whether the broker is known to run without authorization.
func (b Broker) IgnoresPermissions(ctx context.Context) bool {
	var access console.Access
	return b.get(ctx, console.AccessPath, &access) == nil && !access.Enabled
}
