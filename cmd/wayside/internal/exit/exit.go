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
	ExitDone        = 0
	ExitFailed      = 1 // status: degraded
	ExitUsage       = 2 // wrong usage or configuration
	ExitUnreachable = 3 // no broker answers
	ExitInUse       = 4 // another process has the data directory
)

// Fault is an error for people, with the exit code that it means.
type Fault struct {
	Code  int
	Lines []string // each "what happened: to which thing: what to do"
	Cause error    // for errors.Is, may be nil
}

func (f *Fault) Error() string { return f.Lines[0] }

func (f *Fault) Unwrap() error { return f.Cause }

// Failed is a fault of one line.
func Failed(code int, what, thing, todo string) *Fault {
	return &Fault{Code: code, Lines: []string{fmt.Sprintf("%s: %s: %s", what, thing, todo)}}
}

// Tell writes an error to people and returns the exit code it stands for, the first one
// of several. Errors that are no fault come from the command line's parser.
func Tell(w io.Writer, err error) int {
	if err == nil {
		return ExitDone
	}
	faults := faultsIn(err)
	if len(faults) == 0 {
		faults = []*Fault{Failed(ExitUsage, "wrong usage", err.Error(), "see wayside --help")}
	}
	for _, f := range faults {
		for _, line := range f.Lines {
			fmt.Fprintln(w, "wayside:", tty.Escape(line))
		}
	}
	return faults[0].Code
}

// faultsIn takes joined errors apart.
func faultsIn(err error) []*Fault {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var all []*Fault
		for _, e := range joined.Unwrap() {
			all = append(all, faultsIn(e)...)
		}
		return all
	}
	var f *Fault
	if errors.As(err, &f) {
		return []*Fault{f}
	}
	return nil
}

// Reason cuts an error of the operating system down to what it says, without the
// call and the path, which the message has already.
func Reason(err error) string {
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

// RootCause is what a network error says without its wrapping of addresses.
func RootCause(err error) error {
	var op *net.OpError
	if errors.As(err, &op) && op.Err != nil {
		return op.Err
	}
	return err
}

func LinesOf(err error) []string {
	var f *Fault
	if errors.As(err, &f) {
		return f.Lines
	}
	return []string{fmt.Sprint(err)}
}
