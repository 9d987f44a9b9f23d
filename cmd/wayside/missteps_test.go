package main

import (
	"path/filepath"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
	"wayside/uplink/api"
)

// The wrong steps of a newcomer are each answered by something that leads on.

func TestMisstepsOfAClient(t *testing.T) {
	g, dir := guard(t), t.TempDir()
	g.tokens["key"] = "\x01\xfe"
	for _, c := range []struct {
		url, role, topic string
		code             int
		want             string
	}{
		{g.url, "none", "t", exit.Failure, "none are set by --token-file"},
		{g.url, "wrong", "t", exit.Failure, "the broker does not accept the credentials"},
		{g.url, "key", "t", exit.Usage, "wayside token create"},
		{g.url, "other", "t", exit.Failure, "/permissions/ROLE"},
		{g.url, "root", "public/defualt/t", exit.Failure, "does its namespace exist?"},
		{"pulsar+ssl://" + g.address("pulsar"), "root", "t", exit.Failure, "its port for pulsar+ssl://?"},
		{"pulsar://" + g.address("admin"), "root", "t", exit.Failure, "its port for pulsar://?"},
	} {
		cmdtest.WriteFile(t, filepath.Join(dir, c.role), []byte(g.tokens[c.role]))
		for _, verb := range []string{"produce", "consume"} {
			command(t, "", verb, c.topic, "--url", c.url, "--token-file", filepath.Join(dir, c.role)).want(t, c.code, "", c.want)
		}
	}
	command(t, "", "status", "--admin", g.url).want(t, exit.Usage, "", "write http://")
}

func TestMisstepsInRoutes(t *testing.T) {
	cloud := serve(t, t.TempDir())
	args := serving(t.TempDir(), sets("uplink.url="+cloud.url, `uplink.routes=[{from: tmep}, {from: "h*", to: "public/plant/{topic}"}]`)...)
	command(t, "", append([]string{"doctor"}, args[1:]...)...).want(t, exit.Failure, "public/plant/hwayside: the cloud lacks the namespace", anything)
	b := start(t, cmdtest.Env(), args...).ready()
	command(t, "x\n", "produce", "humidity", "--url", b.url).want(t, exit.OK, anything, anything)
	command(t, "", "uplink", "wait", "--admin", b.admin).want(t, exit.Failure, "", "lacks the namespace")
	status := command(t, "", "status", "--admin", b.admin)
	status.want(t, exit.Failure, "health   DEGRADED", anything)
	status.want(t, exit.Failure, "matches no topic", anything)
	// Each reload is a try, and each try makes the next pause longer: up to minutes.
	cmdtest.Eventually(t, "a long pause", func() bool {
		var s struct{ Sections struct{ Uplink api.Status } }
		b.ask(admin.StatusPath, &s)
		if s.Sections.Uplink.Topics[0].RetrySeconds > 2*cmdtest.Timeout.Seconds() {
			return true
		}
		command(t, "", "reload", "--admin", b.admin)
		return false
	})
	cloud.answers("PUT /admin/v2/namespaces/public/plant", 204, "")
	cmdtest.Eventually(t, "it arrives", func() bool {
		return strings.Contains(command(t, "", "reload", "--admin", b.admin).stdout, "reloaded") && cloud.figure("wayside_messages_in_total") == 1
	})
}
