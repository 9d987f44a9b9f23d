package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// lockStateDir creates stateDir, and keeps a second simulator out of it.
func lockStateDir() (unlock func(), err error) {
	if err := os.MkdirAll(stateDir, 0o750); err != nil {
		return nil, err
	}

	dir, err := os.Open(stateDir)
	if err != nil {
		return nil, err
	}

	if syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
		dir.Close()
		return nil, errors.New("make run is already running in this directory; stop it first")
	}

	return func() { dir.Close() }, nil
}

func logFile(name string) string { return filepath.Join(stateDir, name+".log") }

// startBroker runs wayside serve and waits until it is ready. If the process exits, fail gets the end of its log.
// stop ends the process and waits for it.
func startBroker(ctx context.Context, fail func(error), name, admin string, args ...string) (stop func(), err error) {
	log, err := os.Create(logFile(name))
	if err != nil {
		return nil, err
	}
	defer log.Close()

	c := exec.Command("bin/wayside", append([]string{"serve", "--admin", admin}, args...)...)
	c.Stdout = log
	c.Stderr = log
	// In its own process group it does not get the Ctrl-C, and can still drain. It also ends if this process is killed.
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		return nil, err
	}

	exited := make(chan struct{})
	go func() {
		defer close(exited)

		_ = c.Wait() // the state is in the error below
		text, _ := os.ReadFile(logFile(name))
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		fail(fmt.Errorf("the %s has stopped (%s). %s ends with:\n%s\nTo start with empty data, delete ./data",
			name, c.ProcessState, logFile(name), strings.Join(lines[max(0, len(lines)-5):], "\n")))
	}()
	stop = func() {
		_ = c.Process.Signal(syscall.SIGTERM) // it may have exited
		defer time.AfterFunc(timeout, func() { _ = c.Process.Kill() }).Stop()

		<-exited
	}
	for request(http.MethodGet, admin, "/readyz", nil) != nil {
		select {
		case <-ctx.Done():
			stop()
			return nil, context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}

	return stop, nil
}

// request calls a broker's admin listener, and decodes the response into result unless that is nil.
func request(method, admin, path string, result any) error {
	r, err := http.NewRequest(method, "http://"+admin+path, strings.NewReader("{}"))
	if err != nil {
		return err
	}

	r.Header.Set("Content-Type", "application/json")
	response, err := (&http.Client{Timeout: 2 * time.Second}).Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	switch {
	case response.StatusCode >= http.StatusMultipleChoices:
		return errors.New(response.Status)
	case result == nil:
		return nil
	}

	return json.NewDecoder(response.Body).Decode(result)
}

// backlog returns the number of messages that the cloud has not confirmed, or "?" if the broker does not answer.
func backlog(admin string) string {
	var status struct {
		Sections struct{ Uplink struct{ Backlog int } }
	}
	if request(http.MethodGet, admin, "/admin/v2/wayside/status", &status) != nil {
		return "?"
	}

	return strconv.Itoa(status.Sections.Uplink.Backlog)
}

// retryUplink ends the uplink's backoff. If that fails, the uplink retries by itself within seconds.
func retryUplink(admin string) {
	_ = request(http.MethodPost, admin, "/admin/v2/wayside/uplink/retry", nil)
}
