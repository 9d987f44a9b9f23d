package pattern

import (
	"testing"

	"wayside/edge"
)

func local(name string) edge.TopicName {
	return edge.TopicName{Domain: edge.Persistent, Tenant: "public", Namespace: "default", Local: name}
}

func TestFormerPartCountsAsItsWhole(t *testing.T) {
	for part, whole := range map[string]string{"mqtt--tele": "mqtt", "in--mqtt--tele": "in", "mqtt-2--mqtt--tele": "mqtt-2"} {
		p, _ := Parse("*")
		to, _ := ParseTemplate("{1}.{topic}", &p)
		captured, _ := p.Match(local(part))
		if got, err := to.Expand("", local(part), captured); got.Local != whole+"."+whole {
			t.Errorf("%s expands to %s, %v", part, got, err)
		}
	}
}
