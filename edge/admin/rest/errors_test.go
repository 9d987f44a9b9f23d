package rest

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"wayside/edge"
)

// sentinels parses package edge and returns the text of each exported error, by name.
func sentinels(t *testing.T) map[string]string {
	t.Helper()
	files, err := filepath.Glob("../../*.go")
	if err != nil {
		t.Fatal(err)
	}

	texts := map[string]string{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}

		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			t.Fatal(err)
		}

		ast.Inspect(parsed, func(n ast.Node) bool {
			spec, ok := n.(*ast.ValueSpec)
			if !ok || len(spec.Names) != 1 || len(spec.Values) != 1 || !strings.HasPrefix(spec.Names[0].Name, "Err") {
				return true
			}

			call, ok := spec.Values[0].(*ast.CallExpr)
			if !ok || len(call.Args) != 1 {
				t.Fatalf("%s: %s is not created by a call with one string", file, spec.Names[0].Name)
			}

			text, err := strconv.Unquote(call.Args[0].(*ast.BasicLit).Value)
			if err != nil {
				t.Fatal(err)
			}

			texts[spec.Names[0].Name] = text

			return true
		})
	}

	return texts
}

func TestEverySentinelHasAMapping(t *testing.T) {
	all := sentinels(t)
	if len(all) < 30 {
		t.Fatalf("only %d sentinels found", len(all))
	}

	known := map[string]bool{}
	for _, v := range errorMappings {
		if known[v.err.Error()] {
			t.Errorf("%q has two rows", v.err)
		}

		known[v.err.Error()] = true
		if v.status < 400 || v.status == http.StatusInternalServerError || v.reason == "" {
			t.Errorf("%q is answered with %d %q", v.err, v.status, v.reason)
		}
	}

	for name, text := range all {
		if !known[text] {
			t.Errorf("edge.%s has no row", name)
		}
	}
}

func TestAsError(t *testing.T) {
	topic := edge.TopicName{Domain: edge.Persistent, Tenant: "a", Namespace: "b", Local: "c"}
	secret := errors.New("/data/store.db: bad page 7")
	for _, test := range []struct {
		err    error
		status int
		reason string
	}{
		{
			fmt.Errorf("%w: %w", edge.ErrStorage, secret),
			http.StatusServiceUnavailable,
			"The store failed: see the broker's log",
		},
		{secret, http.StatusInternalServerError, "Internal error: see the broker's log"},
		{Errorf(http.StatusTeapot, "no %s", "tea"), http.StatusTeapot, "no tea"},
		{
			TopicError(fmt.Errorf("open: %w", edge.ErrTopicNotFound), topic),
			http.StatusNotFound,
			"Topic persistent://a/b/c not found",
		},
		{TopicError(Errorf(http.StatusNotFound, "original reason"), topic), http.StatusNotFound, "original reason"},
		{
			SubscriptionError(edge.ErrTopicInUse, topic, "s"),
			http.StatusPreconditionFailed,
			"Subscription has active connected consumers",
		},
		{
			SubscriptionError(edge.ErrSubscriptionNotFound, topic, "s"),
			http.StatusNotFound,
			"Subscription s not found for topic persistent://a/b/c",
		},
		{
			fmt.Errorf("create: %w: at most 3 tenants", edge.ErrLimit),
			http.StatusPreconditionFailed,
			"A limit of this broker was reached: at most 3 tenants",
		},
		{
			&edge.InUseError{Err: edge.ErrConsumerBusy, Resource: "s"},
			http.StatusPreconditionFailed,
			"Subscription has active connected consumers",
		},
		{
			fmt.Errorf("wait: %w", context.DeadlineExceeded),
			http.StatusServiceUnavailable,
			"The request timed out; it may still take effect",
		},
	} {
		if got := asError(test.err); got.Status != test.status || got.Reason != test.reason {
			t.Errorf("%v: %d %q, want %d %q", test.err, got.Status, got.Reason, test.status, test.reason)
		}
	}

	if err := TopicError(nil, topic); err != nil {
		t.Errorf("TopicError(nil) = %v, want nil", err)
	}

	if err := TopicError(edge.ErrTopicNotFound, topic); !errors.Is(err, edge.ErrTopicNotFound) {
		t.Errorf("%v does not match ErrTopicNotFound", err)
	}
}

func TestReasonsAreNotEscaped(t *testing.T) {
	text, err := Marshal(ErrorBody{Reason: "a<b>&c"})
	if err != nil || string(text) != `{"reason":"a<b>&c"}` {
		t.Errorf("%s, %v", text, err)
	}
}
