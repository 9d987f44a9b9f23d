package mqtt

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/edge/frontend/mqtt/mqtttest"
	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

const (
	// frameBytes is the size of the messages of publishFrames.
	frameBytes = 100_000
	// alarmRoute shares its target with homeRoute.
	alarmRoute = "\n  - {mqtt: alarm, to: out, priority: high}"
)

type healthProblem struct{ Code, Severity, Message string }

// problem returns the first health problem with a code, or the zero value.
func (s *site) problem(code string) healthProblem {
	var status struct{ Problems []healthProblem }
	harness.Must(s.t, json.Unmarshal([]byte(s.wayside.Request(s.t, http.MethodGet, harness.StatusPath, "")), &status))

	for _, p := range status.Problems {
		if p.Code == code {
			return p
		}
	}

	return healthProblem{}
}

// publishFrames publishes n incompressible messages that begin with the numbers from first on.
func (s *site) publishFrames(topic string, first, n int) {
	c := s.connect()
	noise := make([]byte, frameBytes)
	for i := range n {
		rand.Read(noise)
		c.Publish(mqtttest.Packet{Topic: topic, QoS: 1, Payload: fmt.Sprintf("%d %s", first+i, noise)})
	}
}

// frameNumbers returns the numbers of the frames of one MQTT topic among the results of arrived.
func frameNumbers(arrived []string, topic string) (numbers []string) {
	for _, m := range arrived {
		if payload, ok := strings.CutPrefix(m, topic+"="); ok {
			number, _, _ := strings.Cut(payload, " ")
			numbers = append(numbers, number)
		}
	}

	return numbers
}

func firstNumbers(n int) []string { return bodies(numbered("", 1, 0, n)) }

// commits returns the number of the store's commits since the start.
func (s *site) commits() int {
	var status struct{ Disk struct{ Commits int } }
	harness.Must(s.t, json.Unmarshal([]byte(s.wayside.Request(s.t, http.MethodGet, harness.StatusPath, "")), &status))
	return status.Disk.Commits
}

// queueStatus waits until the status lists a queue under the name of a route, and returns it.
func (s *site) queueStatus(route string) (queue api.TopicStatus) {
	harness.Eventually(s.t, "the queue of "+route, func() bool {
		for _, queue = range s.wayside.UplinkStatus().Topics {
			if queue.Route == route {
				return true
			}
		}

		return false
	})

	return queue
}

// With storage.commit_delay, the time that copying takes follows from the number of commits that it waits for.
func TestBuiltRouteCopiesFullBatchesDespiteACommitDelay(t *testing.T) {
	t.Parallel()
	const delay = "\nstorage: {commit_delay: 500ms}"
	const frames = 280
	s := startSite(t, routesToOut("home/#")+alarmRoute+delay)
	s.run("uplink", "pause", "home/#")
	s.publishFrames("camera/a", 0, frames)

	c := s.connect()
	for range 1010 - s.commits() { // the first 1,000 are not delayed
		c.Publish(mqtttest.Packet{Topic: "local", QoS: 1})
	}

	s.edit(routesToOut("home/#", "camera/#") + alarmRoute + delay)
	before := s.commits()
	s.publish(text("alarm", "fire", 1))
	if backlog := s.queueStatus("home/#").Backlog; backlog < frames {
		t.Errorf("the status shows a backlog of %d messages, want at least %d", backlog, frames)
	}

	harness.Eventually(t, "the alarm to arrive", func() bool { return s.queueStatus("alarm").Sent == 1 })
	harness.Eventually(t, "all frames to be queued", func() bool {
		queue := s.queueStatus("home/#")
		return queue.Backlog == frames && queue.Unread == 0
	})
	used := s.commits() - before
	if t.Logf("the copies took %v commits", used); used == 0 || used > frames/3 {
		t.Errorf("want at most %d", frames/3)
	}
}

func TestBuiltRereadWaitsForRoomAndDelaysNoAlarm(t *testing.T) {
	t.Parallel()

	for name, quota := range map[string]string{
		"drop-oldest": "\nstorage: {quota: 16MiB, file_limit: 512MiB, when_full: drop-oldest}",
		"hold":        "\nstorage: {quota: 16MiB, file_limit: 512MiB, when_full: hold}",
		"namespace":   "\nnamespaces: {public/default: {quota: 16MiB, when_full: drop-oldest}}\ntopics: {backlog_check_interval: 2s}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, routesToOut("home/#")+alarmRoute+quota)
			s.run("uplink", "pause", "home/#")
			s.publishFrames("camera/a", 0, 120)
			s.publishFrames("home/a", 0, 90)
			s.edit(routesToOut("home/#", "camera/#") + alarmRoute + quota)

			for i := range 2 {
				s.publishFrames("camera/a", 120+i, 1)
				s.publishFrames("home/a", 90+i, 1)
				s.publishFrames("alarm", i, 1)
				harness.Eventually(t, "the alarm to arrive", func() bool { return s.queueStatus("alarm").Sent > 0 })
				want(t, "a lag in the status", s.queueStatus("home/#").Unread > 0, true)
				want(t, "the health of the quota", s.problem("quota_exceeded").Message, "")

				s.stop(syscall.SIGKILL)
				s.start()
			}

			s.run("uplink", "resume", "home/#")
			arrived := s.arrived("out")
			want(t, "the former backlog", frameNumbers(arrived, "home/a"), firstNumbers(92))
			want(t, "the stored messages", frameNumbers(arrived, "camera/a"), firstNumbers(122))
			want(t, "the alarms", frameNumbers(arrived, "alarm"), firstNumbers(2))
		})
	}
}

func TestBuiltRereadThatCannotWaitDropsOnlyItsOwnMessages(t *testing.T) {
	t.Parallel()
	const quota = "\nstorage: {quota: 16MiB, file_limit: 512MiB, when_full: drop-oldest}"
	s := startSite(t, homeRoute+quota)
	s.run("uplink", "pause")
	s.publishFrames("camera/a", 0, 120)
	s.publishFrames("home/a", 0, 90)
	s.edit(routesToOut("home/#", "camera/#") + quota)
	s.publishFrames("local", 0, 200)
	harness.Eventually(t, "the reread to end", func() bool { return s.wayside.UplinkStatus().Uncounted == 0 })

	s.run("uplink", "resume")
	arrived := s.arrived("out")
	want(t, "the former backlog", frameNumbers(arrived, "home/a"), firstNumbers(90))
	lost := 120 - len(frameNumbers(arrived, "camera/a"))
	want(t, "the counted losses", s.wayside.UplinkStatus().Missing.Messages["full"], lost)
	want(t, "a log line with the filters",
		harness.FindLine(s.wayside.Log(), "dropped", "queue of home/#, camera/#") != "", true)
}

func TestBuiltBacklogOfARemovedRouteIncludesAWaitingReread(t *testing.T) {
	t.Parallel()
	const quota = "\nstorage: {quota: 16MiB, file_limit: 512MiB, when_full: hold}"
	for _, args := range [][]string{{"delete", "home/#"}, {"move", "home/#", "shed/#"}} {
		t.Run(args[0], func(t *testing.T) {
			t.Parallel()
			s := startSite(t, homeRoute+quota)
			s.run("uplink", "pause")
			s.publishFrames("camera/a", 0, 150)
			s.edit(routesToOut("home/#", "camera/#") + quota)
			harness.Eventually(t, "the reread to wait", func() bool {
				return strings.Contains(s.wayside.Log(), "do not fit the quota")
			})

			reload := s.edit(`routes: [{mqtt: "shed/#", to: other}]` + quota)
			health := s.problem("uplink_route_removed").Message
			result := s.run(append([]string{"uplink", "routes"}, append(args, "--yes")...)...)
			for _, report := range []string{reload, health, result} {
				var bound int // a message that is being copied counts twice
				_, rest, _ := strings.Cut(report, "up to ")
				if _, err := fmt.Sscan(rest, &bound); err != nil || bound < 150 {
					t.Errorf("want a bound of at least 150 messages in %q", report)
				}
			}
		})
	}
}

func TestBuiltWarningAboutAMovedBacklogSurvivesAKill(t *testing.T) {
	t.Parallel()
	s := startWithBacklog(t, `routes: [{mqtt: "home/#", to: typo}]`)
	s.edit(routesToOut("home/a") + keepNothing)
	s.run("uplink", "routes", "move", "home/#", "home/a", "--yes")

	s.stop(syscall.SIGKILL)
	s.start()
	want(t, "the health of the duplicates", s.problem("uplink_possible_duplicates").Severity, "warning")
}

// startWithBacklog returns a site whose routes have a backlog of frames on home/a. Only a route with from keeps all
// of them in the MQTT topic.
func startWithBacklog(t *testing.T, routes string) *site {
	s := startSite(t, routes+keepNothing)
	s.setLink(wiretest.Reset)
	s.publishFrames("home/a", 0, backlogFrames)

	harness.Eventually(t, "the MQTT topic to be trimmed", func() bool {
		var stats struct{ NumberOfEntries int }
		harness.Must(t,
			json.Unmarshal([]byte(s.wayside.TopicRequest(t, http.MethodGet, "mqtt/internalStats", "")), &stats))
		return stats.NumberOfEntries == 0 || strings.Contains(routes, "from:")
	})

	return s
}

const (
	keepNothing   = "\nstorage: {keep_acked: 0}\ntopics: {backlog_check_interval: 100ms}"
	backlogFrames = 20
)

func TestBuiltBacklogFollowsACorrectedTargetThatHasAnotherFilter(t *testing.T) {
	t.Parallel()

	for name, routes := range map[string]string{
		"added":    `routes: [{mqtt: "home/#", to: typo}]`,
		"existing": `routes: [{mqtt: "home/#", to: typo}, {mqtt: "shed/#", to: out}]`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startWithBacklog(t, routes)
			s.edit(routesToOut("home/#", "shed/#") + keepNothing)
			s.publishFrames("home/a", backlogFrames, 1)

			s.setLink(wiretest.Pass)
			want(t, "the cloud's messages", frameNumbers(s.arrived("out"), "home/a"), firstNumbers(backlogFrames+1))
			want(t, "the warning", s.problem("uplink_route_removed").Message, "")
		})
	}
}

func TestBuiltWarningSaysHowToSendABacklogWithoutARoute(t *testing.T) {
	t.Parallel()
	const move = "wayside uplink routes move old ROUTE"
	for name, c := range map[string]struct{ before, after, advice, corrected string }{
		"mqtt": {before: `mqtt: "home/#"`, after: `{name: new, mqtt: "home/+", to: out}`, advice: move},
		"high": {
			before: `mqtt: "home/#", priority: high`,
			after:  `{name: new, mqtt: "shed/#", to: out}`,
			advice: move,
		},
		"mqtt to from": {before: `mqtt: "home/#"`, after: `{name: new, from: mqtt, to: out}`, advice: move},
		"removed from": {
			before:    "from: mqtt",
			advice:    "a route with name: old, the former from",
			corrected: `{name: old, from: mqtt, to: out}`,
		},
		"narrowed from": {
			before: `from: "*"`, after: `{name: old, from: other, to: out}`,
			advice: "let its from match those topics again", corrected: `{name: old, from: "*", to: out}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startWithBacklog(t, "routes: [{name: old, to: typo, "+c.before+"}]")
			s.edit("routes: [" + c.after + "]" + keepNothing)
			p := s.problem("uplink_route_removed")
			if p.Severity != "warning" || !strings.Contains(p.Message, c.advice) {
				t.Fatalf("health reports %+v, want a warning with %q", p, c.advice)
			}

			if c.advice == move {
				s.run("uplink", "routes", "move", "old", "new", "--yes")
			} else {
				s.edit("routes: [" + c.corrected + "]" + keepNothing)
			}

			s.setLink(wiretest.Pass)
			want(t, "the cloud's messages", frameNumbers(s.arrived("out"), "home/a"), firstNumbers(backlogFrames))
			want(t, "the warning", s.problem("uplink_route_removed").Message, "")
		})
	}
}

func TestBuiltReloadSaysThatANewPriorityOvertakesTheBacklog(t *testing.T) {
	t.Parallel()
	const notice = "new messages can reach the cloud before older ones"
	routes := routesToOut("home/#")
	withHigh := func(filter string) string {
		routes += "\n  - {mqtt: " + filter + ", to: out, priority: high}"
		return routes
	}
	s := startSite(t, homeRoute)
	s.run("uplink", "pause")
	edit := func(what, config string, overtakes bool) {
		want(t, "the notice "+what, strings.Contains(s.edit(config), notice), overtakes)
		s.publish(text("home/door", what, 1))
	}

	edit("without a backlog", withHigh("home/window"), false)
	edit("for another name", withHigh("shed/door"), false)
	edit("for a name with a backlog", withHigh("home/door"), true)
	edit("without a change", routes, false)
	edit("for a lowered priority", homeRoute, true)
}

func TestBuiltDeadLettersAndReloadsUseMQTTNames(t *testing.T) {
	t.Parallel()
	const downlink = "\n  downlinks: [{from: commands, mqtt: cmnd/#, start: earliest}]"
	s := startSite(t, "routes: []")
	s.write("schema.json", `{"type": "record", "name": "Reading", "fields": []}`)
	s.edit(`routes: [{name: house, mqtt: "home/#", to: out, schema_file: ` + s.path("schema.json") + `}]` + downlink)

	s.publish(text("home/camera", "no JSON", 1))
	commands := harness.NewProducer(t, s.cloud.Client(), pulsar.ProducerOptions{Topic: "commands"})
	sendPulsar(t, commands, &pulsar.ProducerMessage{Key: "other/lamp", Payload: []byte("on")})

	for _, c := range []struct{ shown, name string }{
		{s.wayside.WaitLog("dead-lettered a message"), "home/camera"},
		{s.wayside.WaitLog("downlink dead-lettered"), `"to":"cmnd/#"`},
		{s.run("uplink", "dlq", "list"), " home/camera "},
		{s.run("uplink", "dlq", "list", "--json"), `"cmnd/#"`},
		{s.edit("routes: []" + downlink), "route house no longer forwards home/#"},
	} {
		if !strings.Contains(c.shown, c.name) {
			t.Errorf("%q is missing in:\n%s", c.name, c.shown)
		}
	}
}
