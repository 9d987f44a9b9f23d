package manage

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/edge/setting"
	"wayside/edge/units"
)

// Broker administers a running broker. Each method blocks for one or more requests.
type Broker struct{ Client *adminclient.Client }

// Confirm returns nil if the user agrees to an action, such as "delete topic x". Each consequence
// is a sentence.
type Confirm func(action string, consequences ...string) error

// DefaultNamespace is the namespace of topics with a short name.
const DefaultNamespace = "public/default"

// ShortName returns the shortest form of a fully qualified topic name that commands accept.
func ShortName(topic string) string {
	short, persistent := strings.CutPrefix(topic, edge.Persistent+"://")
	if !persistent {
		return topic
	}
	return strings.TrimPrefix(short, DefaultNamespace+"/")
}

func (b Broker) get(ctx context.Context, path string, result any) error {
	return b.Client.Request(ctx, http.MethodGet, path, nil, result)
}

func namespacePath(namespace string) string {
	tenant, name, _ := strings.Cut(namespace, "/")
	return "/admin/v2/namespaces/" + adminclient.Segment(tenant) + "/" + adminclient.Segment(name)
}

func topicPath(t edge.TopicName) string {
	return "/admin/v2/" + t.Domain + "/" + adminclient.Segment(t.Tenant) + "/" + adminclient.Segment(t.Namespace) + "/" + adminclient.Segment(t.Local)
}

func subscriptionPath(t edge.TopicName, subscription string) string {
	return topicPath(t) + "/subscription/" + adminclient.Segment(subscription)
}

func isNotFound(err error) bool { return adminclient.Rejected(err, http.StatusNotFound) }

// notFound returns the error for an unknown name. It suggests the closest known name, or else gives
// the advice.
func notFound(kind, name string, known []string, advice string) error {
	if suggestion := setting.Suggest(name, known); suggestion != "" {
		advice = "did you mean " + suggestion + "?"
	}
	return exit.New(exit.Failure, kind+" not found", name, advice)
}

// failed names the action and its object in the error of a rejected request. It returns other
// errors, and nil, unchanged.
func failed(err error, action, name string) error {
	if r, ok := errors.AsType[*adminclient.Rejection](err); ok {
		return exit.New(exit.Failure, "cannot "+action, name, r.Reason)
	}
	return err
}

// Ago formats the time since t, or "-" for the zero time.
func Ago(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return units.Seconds(max(time.Since(t).Seconds(), 0)) + " ago"
}

// fromMillis converts Unix milliseconds, where 0 means never.
func fromMillis(ms int64) time.Time {
	if ms <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms).UTC()
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
