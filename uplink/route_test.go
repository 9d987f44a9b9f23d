package uplink

import (
	"strings"
	"testing"

	"wayside/edge"
)

func TestReservations(t *testing.T) {
	u, err := New(testOptions("pulsar://c:1", Route{From: "a-*", Name: "a"}, Route{From: "b-*", Name: "b", ApplyTTL: true}))
	if err != nil {
		t.Fatal(err)
	}
	var off *Uplink
	for _, c := range []struct {
		u            *Uplink
		subscription string
		want         edge.SystemSubscription
	}{
		{u, "wayside.uplink.a", edge.SystemSubscription{Protected: true, TrackGaps: true, Active: true}},
		{u, "wayside.uplink.b", edge.SystemSubscription{Protected: true, AllowExpiry: true, TrackGaps: true, Active: true}},
		{u, "wayside.uplink.b/1.0", edge.SystemSubscription{Protected: true, AllowExpiry: true, TrackGaps: true, Active: true}},
		{u, "wayside.uplink.former", edge.SystemSubscription{Protected: true, TrackGaps: true}},
		{u, "wayside.dlq", edge.SystemSubscription{Protected: true}},
		{u, "archive", edge.SystemSubscription{}},
		{off, "wayside.uplink.b", edge.SystemSubscription{Protected: true, TrackGaps: true}},
		{off, "archive", edge.SystemSubscription{}},
	} {
		if got := c.u.SystemSubscription(mustName(t, "a-1"), c.subscription); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.subscription, got, c.want)
		}
	}
}

func TestOptionsAreChecked(t *testing.T) {
	good := func() Options { return testOptions("pulsar://c:1", Route{From: "a"}) }
	if _, err := New(good()); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		change func(*Options)
		want   string
	}{
		"scheme":  {func(o *Options) { o.URL = "http://c:1" }, `url: "http://c:1"`},
		"no host": {func(o *Options) { o.URL = "pulsar://" }, "url:"},
		"no id":   {func(o *Options) { o.EdgeID = "" }, "edge id:"},
		"long id": {func(o *Options) { o.EdgeID = strings.Repeat("x", 300) }, "edge id: 300 bytes"},
		"rate":    {func(o *Options) { o.RateLimit = -1 }, "rate limit"},
		"batch":   {func(o *Options) { o.BatchMessages = 5000 }, "batch of 5000 messages"},
		"bytes":   {func(o *Options) { o.BatchBytes = 1 << 20 }, "batch of 1048576 bytes"},
		"time":    {func(o *Options) { o.IdleTimeout = 0 }, "a time of 0s"},
		"route":   {func(o *Options) { o.Routes = []Route{{From: ""}} }, "from is missing"},
		"ways": {func(o *Options) {
			o.Auth.Basic, o.Auth.OAuth2 = basic("a", "b"), &OAuth2{}
		}, "auth: 2 ways at once"},
	} {
		o := good()
		c.change(&o)
		if _, err := New(o); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestValidateRoutesFindsLoopsOnlyThroughThisBroker(t *testing.T) {
	for url, loop := range map[string]bool{"pulsar://c:1": false, "pulsar://c:1,self:6650": true, "": false} {
		o := Options{URL: url, EdgeID: "e", SelfAddresses: []string{"self:6650"}, Routes: []Route{{From: "a"}}}
		if err := ValidateRoutes(o); (err != nil) != loop {
			t.Errorf("URL %q: ValidateRoutes = %v", url, err)
		}
	}
}
