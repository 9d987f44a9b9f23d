package systemtest

import (
	"fmt"
	"io"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// terminalOutput collects what a command writes to a terminal.
type terminalOutput struct {
	mu   sync.Mutex
	data []byte
}

func (o *terminalOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.data = append(o.data, p...)

	return len(p), nil
}

func (o *terminalOutput) text() string {
	o.mu.Lock()
	defer o.mu.Unlock()

	return string(o.data)
}

// openPty opens a pseudoterminal.
func openPty(t *testing.T) (keys, terminal *os.File, output *terminalOutput) {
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

	output = new(terminalOutput)
	gone := make(chan struct{})
	go func() {
		defer close(gone)

		_, _ = io.Copy(output, keys) // The read fails when the terminal is closed.
	}()
	t.Cleanup(func() {
		terminal.Close()
		<-gone
		keys.Close()
	})

	return keys, terminal, output
}
