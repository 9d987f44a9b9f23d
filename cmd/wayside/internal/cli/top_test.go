package cli

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
)

// Without a terminal, frames are printed in sequence without escape sequences.
func TestTopInAPipe(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	createSubscription(t, b, "a", "late")
	run(t, "", "produce", "a", "-m", "x", "-n", "5", "--url", b.url).want(t, exit.OK, anything, anything)
	res := run(t, "", "top", "-n", "2", "--admin", b.admin)
	res.want(t, exit.OK, "in       5 messages since start (", "")
	res.want(t, exit.OK, "in       0.0 messages/s, 0 B/s\n", "")
	res.want(t, exit.OK, "uplink   off\n", "")
	res.want(t, exit.OK, "IN/S  OUT/S  BACKLOG  CLOUD", "")
	run(t, "", "top", "-n", "1", "--json", "--admin", b.admin).want(t, exit.OK, `"messagesIn":5,`, "")
	if frames := strings.Split(res.stdout, "\n\n"); len(frames) != 3 || strings.Contains(res.stdout, "\x1b") {
		t.Errorf("%d screens: %q", len(frames)-1, res.stdout)
	}
	b.stop()
	run(t, "", "top", "--admin", b.admin).want(t, exit.Unreachable, "", "broker not reachable")
}

// createSubscription creates a topic and a subscription without consumers.
func createSubscription(t *testing.T, b *testBroker, topic, subscription string) {
	t.Helper()
	path := "/admin/v2/persistent/public/default/" + topic
	for _, p := range []string{path, path + "/subscription/" + subscription} {
		request, err := http.NewRequest(http.MethodPut, b.admin+p, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(request)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != http.StatusNoContent {
			t.Fatalf("%s: %s", p, response.Status)
		}
	}
}

// virtualTerminal emulates the screen of a terminal.
type virtualTerminal struct {
	mu            sync.Mutex
	width, height int
	rows          [][]rune
	row, column   int
	bad           string
	bytes         int
	styles        int // color sequences
}

func (v *virtualTerminal) write(text string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.bytes += len(text)
	for len(text) > 0 {
		if rest, ok := strings.CutPrefix(text, "\x1b["); ok {
			i := strings.IndexFunc(rest, func(r rune) bool { return r >= '@' && r <= '~' })
			if i < 0 {
				v.bad = "incomplete escape sequence" // writes must not split a sequence
				return
			}
			v.applyCSI(rest[:i], rest[i])
			text = rest[i+1:]
			continue
		}
		r := []rune(text)[0]
		text = text[len(string(r)):]
		switch {
		case r == '\r':
			v.column = 0
		case r == '\n':
			v.row++
		case v.column >= v.width || v.row >= v.height:
			v.bad = fmt.Sprintf("%q at line %d, column %d", r, v.row+1, v.column+1)
		default:
			v.rows[v.row][v.column] = r
			v.column++
		}
	}
}

func (v *virtualTerminal) applyCSI(what string, verb byte) {
	switch {
	case verb == 'J':
		v.rows = make([][]rune, v.height)
		for i := range v.rows {
			v.rows[i] = []rune(strings.Repeat(" ", v.width))
		}
	case verb == 'm':
		v.styles++
	case verb == 'K':
		copy(v.rows[v.row][v.column:], []rune(strings.Repeat(" ", v.width)))
	case verb == 'H':
		fmt.Sscanf(what, "%d;%d", &v.row, &v.column)
		v.row, v.column = v.row-1, v.column-1
	case what != "?25" || verb != 'l' && verb != 'h':
		v.bad = "unknown " + what + string(verb)
	}
}

func (v *virtualTerminal) text() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	all := ""
	for _, r := range v.rows {
		all += strings.TrimRight(string(r), " ") + "\n"
	}
	return all
}

// openPty opens an 80x24 pseudoterminal whose output is rendered to a virtualTerminal.
func openPty(t *testing.T) (keys, terminal *os.File, output *virtualTerminal) {
	t.Helper()
	keys, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	fd := int(keys.Fd())
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	n, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	if terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	output = &virtualTerminal{width: 80, height: 24}
	output.applyCSI("2", 'J')
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		b := make([]byte, 1<<16)
		text := ""
		for {
			n, err := keys.Read(b)
			if err != nil {
				return
			}
			text += string(b[:n])
			// Hold back an incomplete escape sequence.
			if i := strings.LastIndex(text, "\x1b"); i >= 0 && !strings.ContainsAny(text[i:], "HJKlhm") {
				output.write(text[:i])
				text = text[i:]
				continue
			}
			output.write(text)
			text = ""
		}
	}()
	t.Cleanup(func() {
		terminal.Close()
		<-gone
		keys.Close()
	})
	return keys, terminal, output
}

// On a terminal, top redraws in place within 80x24 and sends only changes. q quits and restores the
// terminal mode.
func TestTopOnATerminal(t *testing.T) {
	b := serve(t, filepath.Join(t.TempDir(), "data"))
	for i := range 30 {
		topic := fmt.Sprint("a-topic-of-a-very-long-name-that-does-not-fit-into-eighty-columns-", i)
		createSubscription(t, b, topic, "sub%1B%5B2J")
		run(t, "", "produce", topic, "-m", "x", "--url", b.url).want(t, exit.OK, anything, anything)
	}
	keys, terminal, output := openPty(t)
	before, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan int, 1)
	go func() {
		app := &App{Stdin: terminal, Stdout: terminal, Stderr: terminal, Env: cmdtest.Env()}
		done <- app.Run(t.Context(), []string{"top", "--admin", b.admin})
	}()
	until := func(what string) {
		t.Helper()
		for end := time.Now().Add(cmdtest.Timeout); !strings.Contains(output.text(), what); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("no %q:\n%s", what, output.text())
			}
		}
	}
	until("in       30 messages since start")
	output.mu.Lock()
	first := output.bytes
	output.mu.Unlock()
	until("in       0.0 messages/s")
	until("SUBSCRIPTION")
	output.mu.Lock()
	if more := output.bytes - first; more > first/2 {
		t.Errorf("%d bytes for the first screen, then %d", first, more)
	}
	output.mu.Unlock()
	b.stop()
	until("NOT REACHABLE, last seen ")
	until("broker not reachable: " + b.admin + ": ")
	if _, err := keys.WriteString("xq"); err != nil {
		t.Fatal(err)
	}
	if code := <-done; code != exit.OK {
		t.Errorf("exit %d", code)
	}
	after, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
	if err != nil || *after != *before {
		t.Errorf("the terminal was %+v, is %+v, %v", *before, *after, err)
	}
	output.mu.Lock()
	if output.styles == 0 {
		t.Error("no colors")
	}
	output.mu.Unlock()
	if output.bad != "" {
		t.Error(output.bad)
	}
	t.Logf("\n%s", output.text())
}

func TestColorNeedsATerminalAndRespectsNoColor(t *testing.T) {
	_, terminal, _ := openPty(t)
	if !tty.WantsColor(terminal, cmdtest.Env("NO_COLOR", "")) {
		t.Error("no color on a terminal")
	}
	if tty.WantsColor(terminal, cmdtest.Env("NO_COLOR", "1")) || tty.WantsColor(terminal, cmdtest.Env("TERM", "dumb")) || tty.WantsColor(io.Discard, cmdtest.Env()) {
		t.Error("unwanted color")
	}
}
