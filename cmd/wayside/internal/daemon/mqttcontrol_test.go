package daemon

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	mqttapi "wayside/edge/frontend/mqtt/api"
)

func TestMQTTRoutesExplainThatMQTTIsOff(t *testing.T) {
	checkExchanges(t, new(server).mqttRoutes(), mqttapi.SessionsPath, []exchange{
		{"GET", "", "", 409, "MQTT is off"},
		{"POST", "/delete", `{"clientId":"a"}`, 409, "MQTT is off"},
	})
}

func TestSessionPagesAreSortedAndFiltered(t *testing.T) {
	for _, c := range []struct {
		search    string
		byBacklog bool
		from, n   int
		want      string
	}{
		{"", false, 0, 2, "3 0 Plug-b plug-a"},
		{"", true, 0, 3, "3 0 pump Plug-b plug-a"},
		{"", false, 2, 2, "3 2 pump"},
		{"", false, 9, 2, "3 3"},
		{"PLUG", true, 0, 3, "2 0 Plug-b plug-a"},
	} {
		page := pageOfSessions([]mqttapi.Session{{ClientID: "plug-a"}, {ClientID: "pump", Backlog: 1}, {ClientID: "Plug-b"}}, c.search, c.byBacklog, c.from, c.n)
		got := fmt.Sprint(page.Total, page.From)
		for _, s := range page.Sessions {
			got += " " + s.ClientID
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestSessionPagesAreBoundedInBytes(t *testing.T) {
	long := strings.Repeat("x", 65535)
	all := make([]mqttapi.Session, 100)
	for i := range all {
		all[i] = mqttapi.Session{ClientID: long, Filters: []string{long}}
	}
	page := pageOfSessions(all, "", false, 0, 100)
	if len(page.Sessions) != 2 || page.Sessions[0].ClientID != long || len(page.Sessions[0].Filters[0]) > 2*maxListedFilter {
		t.Errorf("got %d sessions, want 2 with whole client IDs and short filters", len(page.Sessions))
	}
}

func TestEveryMQTTDropHasAReason(t *testing.T) {
	var drops mqttapi.Drops
	fields := reflect.ValueOf(&drops).Elem()
	for i := range fields.NumField() {
		fields.Field(i).SetInt(1 << i)
	}
	sum := int64(0)
	for _, n := range drops.All() {
		sum += n
	}
	if want := int64(1)<<fields.NumField() - 1; sum != want {
		t.Errorf("All yields the fields %b, want %b", sum, want)
	}
}
