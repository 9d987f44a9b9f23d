package async

import "testing"

func TestRunnerCoalescesWakeups(t *testing.T) {
	var r Runner
	calls := 0
	entered := make(chan struct{}, 10)
	release := make(chan struct{})
	fn := func() {
		calls++
		entered <- struct{}{}
		<-release
	}
	r.Wake(fn)
	<-entered

	for range 5 {
		r.Wake(fn)
	}

	if r.Stop() {
		t.Error("Stop reported an idle runner during a call")
	}

	close(release)
	r.StopAndWait()
	r.Wake(fn)
	if idle := r.Stop(); !idle || calls != 2 {
		t.Errorf("idle = %t after %d calls, want true after 2", idle, calls)
	}
}
