package system

import (
	"fmt"
	"strings"
	"testing"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

const configFile = "/etc/wayside/wayside.yaml"

// The packaged service works under systemd as documented. Sensors publish during all steps, and none
// of their messages is lost.
func testService(t *testing.T, s *site) {
	s.boot()
	s.awaitService()
	s.sensors.awaitProgress(t, 10)

	for _, step := range []struct {
		name string
		test func(*testing.T, *site)
	}{
		{"clock", testForwardsOnceTheClockIsSynchronized},
		{"readiness", testIsReadyWhenStarted},
		{"reload", testReloads},
		{"sandbox", testSandboxDeniesAccess},
		{"commands", testCommandsWork},
		{"configuration", testStaysStoppedWithInvalidConfiguration},
		{"crash", testRestartsAfterCrash},
		{"watchdog", testWatchdogRestartsHungBroker},
		{"upgrade", testUpgradeKeepsBacklog},
	} {
		t.Run(step.name, func(t *testing.T) {
			defer s.run(t, "systemctl start wayside") // for the next step, even if this one fails

			step.test(t, s)
		})
	}

	s.run(t, "systemctl start systemd-timesyncd") // if the first step was not selected
	s.checkCloud(t)
}

func testForwardsOnceTheClockIsSynchronized(t *testing.T, s *site) {
	t.Logf("the guest's clock is %v off", s.clockError(t))
	s.synchronizeClock(t)
	s.awaitForwarding(t)
	// After a step, only adjtimex can tell the broker within ten minutes that the clock is right.
	s.awaitSuccess(t, `status=$(wayside status --json); [[ $status != *clock_untrusted* && $status != *clock_wrong* ]]`)
}

func testIsReadyWhenStarted(t *testing.T, s *site) {
	s.run(t, `systemctl stop wayside; test "$(systemctl show --value --property Result wayside)" = success
			systemctl start wayside; for port in 6650 1883 8080; do : </dev/tcp/127.0.0.1/$port; done`)
	s.sensors.awaitProgress(t, 10)
}

func testReloads(t *testing.T, s *site) {
	pid := s.property(t, "MainPID")
	s.run(t, "sed -i 's/^uplink:/&\\n  rate_limit: 7654321/' "+configFile+"; systemctl reload wayside")
	s.awaitSuccess(t, "[[ $(wayside status --json) = *7654321* ]]")

	s.run(t, "echo 'misspelled: 1' >>"+configFile)
	if _, err := s.try("systemctl reload wayside"); err == nil {
		t.Error("systemctl reload succeeded with an invalid configuration")
	}

	s.run(t, "sed -i '/^misspelled/d' "+configFile+"; systemctl reload wayside")
	s.sensors.awaitProgress(t, 10)
	if now := s.property(t, "MainPID"); now != pid {
		t.Errorf("the process changed from %s to %s", pid, now)
	}
}

func testSandboxDeniesAccess(t *testing.T, s *site) {
	status := s.run(t, "cat /proc/"+s.property(t, "MainPID")+"/status")
	for _, want := range []string{
		"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000", "Uid:\t" + s.run(t, "id -u wayside"),
	} {
		if !strings.Contains(status, want) {
			t.Errorf("the broker's process status lacks %q", want)
		}
	}

	// The script prints the commands that succeed. All do for the same user outside the sandbox.
	const allowed = "test -w /var/lib/wayside"
	commands := []string{
		allowed,
		"touch /srv/open/file",
		"cat /home/pi/file",
		"cat /tmp/file",
		"test -e /dev/nvme0n1",
		"cat /proc/1/status",
		"ls /usr/lib/modules/*/kernel",
		"dmesg",
		"unshare --user true",
		"renice -n 1 $$",
		"setarch --addr-no-randomize true",
		"chmod u+s /var/lib/wayside/file",
	}
	var script strings.Builder

	for _, command := range commands {
		fmt.Fprintf(&script, "if %s >/dev/null 2>&1; then echo '%[1]s'; fi\n", command)
	}

	outside := s.run(t, "cat >/run/probe <<'END'\n"+script.String()+`END
		install -d -m 777 /srv/open /home/pi; touch /home/pi/file /tmp/file; install -o wayside /dev/null /var/lib/wayside/file
		echo 0 >/proc/sys/kernel/dmesg_restrict
		runuser -u wayside sh /run/probe`)
	if want := strings.Join(commands, "\n"); outside != want {
		t.Errorf("outside the sandbox these commands succeed:\n%s\nwant:\n%s", outside, want)
	}

	// probe.service has the sandbox of wayside.service.
	inside := s.run(t, `sed -e 's|^ExecStart=.*|ExecStart=/bin/sh /run/probe\nStandardOutput=file:/run/probe.out|' \
			-e 's/^Type=.*/Type=oneshot/' -e '/^Restart/d' -e '/^Watchdog/d' \
			/usr/lib/systemd/system/wayside.service >/run/systemd/system/probe.service
		systemctl start probe; rm /var/lib/wayside/file; cat /run/probe.out`)
	if inside != allowed {
		t.Errorf("in the sandbox these commands succeed:\n%s\nwant only: %s", inside, allowed)
	}
}

func testCommandsWork(t *testing.T, s *site) {
	s.awaitForwarding(t)
	s.awaitSuccess(t, "wayside status")
	t.Log(s.run(t, "wayside status; wayside history; runuser -u wayside -- wayside doctor -c "+configFile))

	s.run(t,
		"wayside backup /var/tmp/wayside.tar && wayside restore /var/tmp/wayside.tar --only data --data /var/tmp/restored && "+
			"runuser -u wayside wayside store check /var/tmp/restored")
}

func testStaysStoppedWithInvalidConfiguration(t *testing.T, s *site) {
	s.run(t, "echo 'misspelled: 1' >>"+configFile)
	if _, err := s.try("systemctl restart wayside"); err == nil {
		t.Error("the service started")
	}

	if state := s.property(t, "SubState"); state != "failed" {
		t.Errorf("the service's state is %s, want failed", state)
	}

	s.run(t, "sed -i '/^misspelled/d' "+configFile+"; systemctl start wayside")
}

// The Go runtime handles SIGABRT like a panic.
func testRestartsAfterCrash(t *testing.T, s *site) {
	s.signalAndAwaitRestart(t, "KILL")
	s.signalAndAwaitRestart(t, "ABRT")
}

func testWatchdogRestartsHungBroker(t *testing.T, s *site) {
	s.override(t, "WatchdogSec=20s")
	pid := s.property(t, "MainPID")
	s.run(t, "sleep 25")
	if now := s.property(t, "MainPID"); now != pid {
		t.Fatalf("a healthy broker was restarted: process %s, then %s", pid, now)
	}

	s.signalAndAwaitRestart(t, "STOP")
	s.awaitConsole("wayside.service: Watchdog timeout")
	s.override(t, "")
}

func testUpgradeKeepsBacklog(t *testing.T, s *site) {
	harness.Must(t, s.link.SetMode(wiretest.Reset))
	defer s.link.SetMode(wiretest.Pass)

	s.sensors.awaitProgress(t, 100)
	pid := s.property(t, "MainPID")
	config := s.run(t, "cat "+configFile)
	t.Log(s.run(t, `wayside uplink status; `+dpkg+`--install /upgrade.deb
		systemctl is-enabled wayside; systemctl is-active wayside`))
	if s.property(t, "MainPID") == pid {
		t.Error("the upgrade did not restart the broker")
	}

	if s.run(t, "cat "+configFile) != config {
		t.Error("the upgrade changed the configuration")
	}

	s.sensors.awaitProgress(t, 10)
}

// override replaces the service's drop-in with one setting and restarts the service.
func (s *site) override(t *testing.T, setting string) {
	t.Helper()
	s.run(t, fmt.Sprintf(`mkdir -p /run/systemd/system/wayside.service.d
		printf '[Service]\n%s\n' >/run/systemd/system/wayside.service.d/override.conf
		systemctl daemon-reload; systemctl restart wayside`, setting))
}

// signalAndAwaitRestart sends a signal to the broker and waits until systemd has replaced it.
func (s *site) signalAndAwaitRestart(t *testing.T, signal string) {
	t.Helper()
	pid := s.property(t, "MainPID")
	s.run(t, fmt.Sprintf("kill -%s %s", signal, pid))
	state := s.run(t, fmt.Sprintf(`while test -e /proc/%s; do sleep 0.2; done
		until systemctl is-active --quiet wayside || systemctl is-failed --quiet wayside; do sleep 0.2; done
		systemctl show --value --property SubState wayside`, pid))
	if state != "running" {
		t.Fatalf("after SIG%s the service's state is %s, with exit status %s",
			signal, state, s.property(t, "ExecMainStatus"))
	}

	s.sensors.awaitProgress(t, 10)
}
