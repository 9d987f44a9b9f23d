package uplink

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// TopicMissing reports whether the broker at url serves the namespace of topic but has no such
// topic. It creates nothing. Any other refusal, such as an unknown namespace or a missing
// permission, yields false; so does a broker older than protocol version 21 (PIP-344).
func TopicMissing(ctx context.Context, url string, a Auth, topic string) (bool, error) {
	o := DefaultOptions()
	o.URL, o.Auth = url, a
	l := newLink(&o, newGroup())
	defer l.close()
	conn, err := l.knock(ctx)
	if err != nil {
		return false, err
	}
	defer conn.close()
	answer, err := conn.request(&pulsarpb.CommandPartitionedTopicMetadata{Topic: &topic, RequestId: conn.requestID(), MetadataAutoCreationEnabled: proto.Bool(false)},
		pulsarpb.BaseCommand_PARTITIONED_METADATA_RESPONSE)
	if err != nil || answer.GetPartitionMetadataResponse().GetError() != pulsarpb.ServerError_TopicNotFound {
		return false, err
	}
	answer, err = conn.request(&pulsarpb.CommandLookupTopic{Topic: &topic, RequestId: conn.requestID()}, pulsarpb.BaseCommand_LOOKUP_RESPONSE)
	return err == nil && answer.GetLookupTopicResponse().GetResponse() != pulsarpb.CommandLookupTopicResponse_Failed, err
}

// Targets returns the distinct cloud topics of the valid routes as tenant/namespace/topic. A "*"
// stands for each part that depends on the local topic, and for the edge ID if EdgeID is empty.
func (o *Options) Targets() (targets []string) {
	const wildcard = "wayside-wildcard" // valid in every part of a name
	id := o.EdgeID
	if id == "" {
		id = wildcard
	}
	t, _ := parseTable(id, o.URL, o.SelfAddresses, o.Routes) // invalid routes are reported by New
	for _, r := range t.routes {
		name, err := edge.ParseTopicName(strings.ReplaceAll(r.from.tenant+"/"+r.from.namespace+"/"+r.from.local, "*", wildcard))
		if err == nil {
			name, _, err = t.places(r, name)
		}
		if target := strings.ReplaceAll(name.NamespaceName()+"/"+name.Local, wildcard, "*"); err == nil && !slices.Contains(targets, target) {
			targets = append(targets, target)
		}
	}
	return targets
}
