// Package systemtest tests the whole wayside program inside the test's process. It has no code besides its tests.
//
// A test runs command lines as a user would. Its brokers are real daemons, with a store in a temporary directory and
// listeners on loopback. The cloud, if there is one, is a second such broker. The tests need only Go.
//
// A test belongs here if it checks what a command does, or how the daemon connects configuration, listeners, store,
// uplink and health. The behavior of one package is tested in that package. A test that needs the built binary, a real
// kill, a real Pulsar or a measurement of memory belongs in scripts/e2e.
//
// # Writing a test
//
// Add it to the file of its feature. The shared helpers are in harness_test.go.
//
//	func TestProducedMessageReachesAConsumer(t *testing.T) {
//		t.Parallel()
//
//		b := serve(t, t.TempDir(), setFlags("storage.when_full=fail")...)
//		consumer := newConsumer(t, b.client(), "readings", "display")
//
//		run(t, "", "produce", "readings", "-m", "21.5", "--url", b.url).want(t, exit.OK, "1 confirmed", "")
//
//		if got := receive(t, consumer, 1); got[0] != "21.5" {
//			t.Errorf("received %q, want 21.5", got)
//		}
//	}
//
// The broker stops when the test ends. To restart it, call b.stop and serve the same directory again. To simulate a
// kill, serve a crashImage of the directory.
//
//   - Call t.Parallel, unless the test changes the working directory or the environment, or starts a process.
//   - Wait for a condition with cmdtest.Eventually, b.wantHealth or b.waitLog. A log line can reach the test later
//     than the reply to the command that caused it.
//   - Shorten the intervals that the test would wait for, for example with the setting fastMaintenance.
//   - Use serveAsConfigured if the test depends on limits.memory, which serve raises under -short.
//   - A command that a health message recommends needs a case in remedies_test.go.
package systemtest
