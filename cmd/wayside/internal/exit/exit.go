package exit

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"syscall"

	"wayside/cmd/wayside/internal/tty"
)

// Exit codes of every command.
const (
	OK          = 0
	Failure     = 1 // status: degraded
	Usage       = 2 // wrong usage or configuration
	Unreachable = 3 // no broker answers
	InUse       = 4 // another process has the data directory
)

// Error is an error for people, with the exit code that it means.
type Error struct {
	Code  int
	Lines []string // each "what happened: to which thing: what to do"
	Cause error    // for errors.Is, may be nil
}

func (e *Error) Error() string { return e.Lines[0] }

func (e *Error) Unwrap() error { return e.Cause }

// New is a fault of one line.
func New(code int, summary, subject, advice string) *Error {
	return &Error{Code: code, Lines: []string{fmt.Sprintf("%s: %s: %s", summary, subject, advice)}}
}

// Print writes an error to people and returns the exit code it stands for, the first one
// of several. Errors that are no fault come from the command line's parser.
func Print(w io.Writer, err error) int {
	if err == nil {
		return OK
	}
	errs := errorsIn(err)
	if len(errs) == 0 {
		errs = []*Error{New(Usage, "wrong usage", err.Error(), "see wayside --help")}
	}
	for _, e := range errs {
		for _, line := range e.Lines {
			fmt.Fprintln(w, "wayside:", tty.Escape(line))
		}
	}
	return errs[0].Code
}

// errorsIn takes joined errors apart.
func errorsIn(err error) []*Error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var all []*Error
		for _, e := range joined.Unwrap() {
			all = append(all, errorsIn(e)...)
		}
		return all
	}
	var e *Error
	if errors.As(err, &e) {
		return []*Error{e}
	}
	return nil
}

// OSReason cuts an error of the operating system down to what it says, without the
// call and the path, which the message has already.
func OSReason(err error) string {
	var errno syscall.Errno
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "there is no such file"
	case errors.As(err, &errno):
		return errno.Error()
	}
	var pathErr *os.PathError
	if errors.As(err, &pathErr) {
		return pathErr.Err.Error()
	}
	return err.Error()
}

// NetCause is what a network error says without its wrapping of addresses.
func NetCause(err error) error {
	var op *net.OpError
	if errors.As(err, &op) && op.Err != nil {
		return op.Err
	}
	return err
}

func Lines(err error) []string {
	var e *Error
	if errors.As(err, &e) {
		return e.Lines
	}
	return []string{fmt.Sprint(err)}
}
