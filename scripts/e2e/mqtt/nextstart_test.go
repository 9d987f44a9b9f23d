package mqtt

import (
	"os"
	"syscall"
	"testing"

	"wayside/scripts/e2e/harness"
)

func TestBuiltFileThatWouldStopTheNextStartIsAWarning(t *testing.T) {
	t.Parallel()
	s := startSite(t, homeRoute)
	valid := homeRoute + "\nmqtt: {acl_file: " + s.path("acl") + "}" +
		"\nauth: {enabled: true, anonymous_role: root, superuser_roles: [root]}"
	s.write("acl", "topic readwrite #\n")
	s.configure(valid)
	s.stop(syscall.SIGTERM)
	s.start()

	wantWarningUntilFixed := func(subject string) {
		t.Helper()
		s.awaitSeverities("config_invalid", "warning")
		_, message := s.health("config_invalid")
		s.wantText(message, subject)

		s.write("acl", "topic readwrite #\n")
		s.edit(valid)
		_, message = s.health("config_invalid")
		want(t, "the warning after the fix", message, "")
	}
	reload := func() { harness.Run(t, "reload", "--admin", s.wayside.AdminURL) }

	for _, edit := range []struct{ config, subject string }{
		{"routs: []", s.file},
		{"auth: {token_file: " + s.path("none") + "}", "uplink.auth.token_file"},
		{"routes: [{from: a, schema_file: " + s.path("none") + "}]", "uplink.routes[0].schema_file"},
		{valid + "\nlisten: {http: '" + s.link.Addr() + "'}", "listen.http"},
	} {
		s.configure(edit.config)
		reload()
		wantWarningUntilFixed(edit.subject)
	}

	harness.Must(t, os.Remove(s.file))
	reload()
	wantWarningUntilFixed(s.file)

	// Nobody reloads after this edit.
	s.write("acl", "nonsense\n")
	wantWarningUntilFixed("mqtt.acl_file")

	s.edit(valid + "\nlisten: {http: '" + harness.FreeAddr() + "'}")
	_, message := s.health("config_invalid")
	want(t, "the warning for a valid edit that needs a restart", message, "")
}

func TestBuiltExceptThatNeverAppliesIsNotFatal(t *testing.T) {
	t.Parallel()
	s := startSite(t, homeRoute)
	s.wantText(s.edit(`routes: [{mqtt: "home/#", except: [LWT], to: out}]`), `"LWT" never applies`)
	harness.Run(t, "config", "check", "-c", s.file, "--data", s.path("data"), "--mqtt", s.addr).
		Want(t, 0, ": ok", `uplink.routes[0].except[0]: "LWT" never applies`)

	s.stop(syscall.SIGKILL)
	s.start()
	s.publish(text("home/a", "1", 1))
	want(t, "the cloud's messages", s.arrived("out"), "[home/a=1]")
}
