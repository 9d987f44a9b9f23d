package systemtest

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/command/messages"
	"wayside/cmd/wayside/internal/exit"
	"wayside/uplink/api"
)

func TestDLQCommands(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "w.yaml")
	writeUplinkConfig(t, file, "[{name: a, from: in-a}]")
	// Only an authenticated administrator can publish dead letters.
	b := serve(t, filepath.Join(t.TempDir(), "data"),
		append(setFlags("auth.enabled=true", "auth.anonymous_role=op", "auth.superuser_roles=[op]"), "-c", file)...)
	dlq := func(args ...string) result {
		return run(t, "", append(append([]string{"uplink", "dlq"}, args...), "--admin", b.admin)...)
	}
	dlq("list").want(t, exit.OK, "no dead letters\n", "")
	if o := b.command("uplink wait"); o.stdout == "" || strings.Contains(o.stdout, "dlq") {
		t.Errorf("uplink wait without dead letters: %v", o)
	}

	deadLetter := func(text string, properties ...string) {
		args := []string{"produce", "wayside.dlq", "-m", text, "--url", b.url}
		for _, p := range properties {
			args = append(args, "-p", p)
		}

		run(t, "", args...).want(t, exit.OK, anything, anything)
	}
	deadLetter("too\nlarge", "wayside.dlq.reason=the message exceeds the cloud's size limit",
		"wayside.dlq.topic=persistent://public/default/in-a",
		"wayside.dlq.target=persistent://public/default/in-a", "wayside.dlq.index=7", "wayside.dlq.route=a", "unit=C")
	deadLetter("down", "wayside.dlq.reason=no", "wayside.dlq.topic=persistent://public/default/settings",
		"wayside.dlq.target=persistent://public/default/local", "unit=C")
	deadLetter("odd")
	b.command("uplink wait").want(t, exit.OK, "empty\nwayside uplink dlq list shows", anything)
	o := dlq("list", "-n", "2")
	o.want(t, exit.OK, "more results: continue with --from ", "")
	lines := strings.Split(o.stdout, "\n")
	first := strings.Fields(lines[1])
	second := strings.Fields(lines[2])
	if lines[0][:2] != "ID" || first[1] != "persistent://public/default/in-a" || first[2] != "7" ||
		!strings.HasSuffix(lines[1], "the message exceeds the cloud's size limit") || second[1] != "cloud" {
		t.Fatalf("%s", o.stdout)
	}

	third := strings.TrimPrefix(lines[3], "more results: continue with --from ")
	if o := dlq("list", "--from", third); strings.Count(o.stdout, "\n") != 2 ||
		!strings.Contains(o.stdout, "\n"+third+" ") {
		t.Errorf("from %s:\n%s", third, o.stdout)
	}

	dlq("list", "--reason", "no such reason").want(t, exit.OK, "no dead letters\n", "")
	dlq("list", "-n", "0").want(t, exit.Usage, "", "expected 1 to 1000")
	dlq("list", "--topic", "none").want(t, exit.Failure, "", "wayside: request rejected: "+b.admin+": topic not found")
	dlq("show", first[0]).want(t, exit.OK, "payload   9 bytes, first 9 shown as text:\ntoo\nlarge\n", "")
	dlq("show", first[0]).want(t, exit.OK, "property  unit=C\n", "")
	dlq("show", third).want(t, exit.OK, "not possible: it has no target\n", "")
	dlq("show", "9").want(t, exit.Failure, "", `invalid dead letter ID "9"`)
	dlq("retry").want(t, exit.Usage, "", "missing ID: specify IDs or --all; see wayside uplink dlq retry --help")
	dlq("retry", third, "--all").want(t, exit.Usage, "", "cannot be combined with IDs")

	// The downlink message goes to its local topic. The one without a target cannot be retried.
	dlq("retry", second[0], third).want(t, exit.Failure,
		second[0]+": sent to persistent://public/default/local\n1 message processed\n",
		"wayside: retry failed, message kept: "+third+": the dead letter cannot be retried: it has no target\n")
	o = run(t, "", "consume", "local", "--url", b.url, "-s", "x", "--from", "earliest", "-n", "1", "--json")
	var m messages.JSON
	err := json.Unmarshal([]byte(o.stdout), &m)
	if err != nil || *m.Payload != "down" || m.Properties["unit"] != "C" || len(m.Properties) != 1 {
		t.Errorf("%s, %v", o.stdout, err)
	}

	dlq("list", "--json").want(t, exit.OK, `{"messages":[{"id":"`, "")
	dlq("drop", "--all").want(t, exit.Usage, "",
		"discards 2 dead letters.\nWARNING: a dead letter did NOT reach the cloud")
	dlq("drop", "--all", "-y", "--reason", "size limit").want(t, exit.OK, "1 message processed\n",
		"discards 1 dead letter.")
	dlq("drop", "-y", first[0]).want(t, exit.Failure, "0 messages processed\n", "dead letter "+first[0]+" not found")
	if o := dlq("list"); strings.Count(o.stdout, "\n") != 2 || !strings.Contains(o.stdout, third) {
		t.Errorf("left:\n%s", o.stdout)
	}

	dlq("drop", "--all", "-y").want(t, exit.OK, "1 message processed\n", anything)
	dlq("list").want(t, exit.OK, "no dead letters\n", "")
	b.stop()
	dlq("retry", "--all").want(t, exit.Unreachable, "0 messages processed\n", "broker not reachable")
}

func TestDLQRetryAllPagesAndStopsWhenOffline(t *testing.T) {
	t.Parallel()
	requests := ""
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var answer any
		switch r.URL.Path {
		case api.Path + "/dlq":
			page := api.DeadLetterPage{
				Messages:  []api.DeadLetter{{ID: "1:1", DeadLetterTopic: "b"}, {ID: "1:2", DeadLetterTopic: "a"}},
				NextTopic: "b",
				Next:      "1:3",
			}
			if r.URL.Query().Get("from") == "1:3" && r.URL.Query().Get("at") == "b" {
				page = api.DeadLetterPage{
					Messages:  []api.DeadLetter{{ID: "1:3", DeadLetterTopic: "b"}, {ID: "1:4", DeadLetterTopic: "b"}},
					NextTopic: "b",
					Next:      "1:5",
				}
			}

			answer = page
		case api.Path + "/dlq/retry":
			var q api.Request
			if err := json.NewDecoder(r.Body).Decode(&q); err != nil {
				t.Error(err)
			}

			requests += q.Topic + q.IDs[0] + " "
			answer = map[string]api.RetryResult{
				"1:1": {Target: "x"},
				"1:2": {Reason: "too large"},
				"1:3": {Reason: "no link", LinkDown: true},
			}[q.IDs[0]]
		}

		w.Write(marshal(t, answer))
	}))
	defer server.Close()

	res := run(t, "", "uplink", "dlq", "retry", "--all", "--admin", server.URL)
	res.want(t, exit.Failure, "1:1: sent to x\n1 message processed\n",
		"wayside: retry failed, message kept: 1:2: too large\nwayside: retry failed, message kept: 1:3: no link\n")
	if requests != "a1:2 b1:1 b1:3 " {
		t.Errorf("unexpected retry requests: %s", requests)
	}
}
