package uplink

import (
	"testing"

	"wayside/edge"
	"wayside/edge/pattern"
	"wayside/uplink/internal/dlq"
	"wayside/uplink/internal/route"
)

func TestDeadLetterKeepsItsKeyPrefixWhenAnotherRouteTakesTheName(t *testing.T) {
	source, err := edge.ParseTopicName("mqtt")
	if err != nil {
		t.Fatal(err)
	}

	layout := &pattern.Layout{On: true, Default: source}
	table, err := route.Parse("pump-7", []route.Route{
		{MQTT: "tele/#", Layout: layout, To: "archive"},
		{MQTT: "tele/#", Layout: layout, To: "readings", KeyPrefix: "{edge}/"},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}

	var u Uplink
	u.routes.Store(table)

	var e dlq.Entry
	e.Info = map[string]string{"route": "tele/#", "topic": "mqtt", "target": "readings"}
	if got := u.routeOf(&e).CloudKeyPrefix; got != "pump-7/" {
		t.Errorf("the prefix is %q, want pump-7/", got)
	}
}
