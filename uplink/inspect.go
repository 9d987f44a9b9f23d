package uplink

import (
	"context"
	"slices"
	"strings"

	"wayside/uplink/internal/route"
)

// TopicMissing reports whether the broker at url serves the namespace of topic but has no such
// topic. It creates nothing. Any other refusal, such as an unknown namespace or a missing
// permission, yields false; so does a broker older than protocol version 21 (PIP-344).
func TopicMissing(ctx context.Context, url string, a Auth, topic string) (bool, error) {
	l := defaultPool(url, a)
	defer l.Disconnect()
	return l.TopicMissing(ctx, topic)
}

// Targets returns the distinct cloud topics of the valid routes as tenant/namespace/topic. A "*"
// stands for each part that depends on the local topic, and for the edge ID if EdgeID is empty.
func (o *Options) Targets() (targets []string) {
	const wildcard = "wayside-wildcard" // valid in every part of a name
	id := o.EdgeID
	if id == "" {
		id = wildcard
	}
	t, _ := route.Parse(id, o.Routes, nil, false) // invalid routes are reported by New
	for _, r := range t.Routes {
		name, err := t.SampleTarget(r, wildcard)
		if target := strings.ReplaceAll(name.NamespaceName()+"/"+name.Local, wildcard, "*"); err == nil && !slices.Contains(targets, target) {
			targets = append(targets, target)
		}
	}
	return targets
}
