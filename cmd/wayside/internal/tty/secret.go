package tty

import (
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/term"
)

// ReadSecret writes prompt to out and reads a line without echo from the terminal in. It blocks until the user
// answers or ctx ends, and restores the terminal in both cases.
func ReadSecret(ctx context.Context, in io.Reader, out io.Writer, prompt string) (string, error) {
	fd := terminalFD(in)
	state, err := term.GetState(fd)
	if err != nil {
		return "", errors.New("standard input is not a terminal")
	}

	defer fmt.Fprintln(out)

	fmt.Fprint(out, prompt)
	var line []byte
	done := make(chan error, 1)
	go func() { // A read cannot be interrupted, so this goroutine may outlive the command.
		var err error
		line, err = term.ReadPassword(fd)
		done <- err
	}()

	select {
	case err := <-done:
		return string(line), err
	case <-ctx.Done():
		return "", errors.Join(errors.New("interrupted"), term.Restore(fd, state))
	}
}
