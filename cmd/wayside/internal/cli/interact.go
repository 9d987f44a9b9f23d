package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/setting"
)

// jsonFlag adds --json to c. The command then prints its result with printJSON.
func jsonFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("json", false, "print the result as JSON")
}

// printJSON writes v to standard output as one line of JSON.
func (a *App) printJSON(v any) error {
	encoder := json.NewEncoder(a.Stdout)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return exit.New(exit.Failure, "cannot write", "standard output", exit.OSReason(err))
	}
	return nil
}

// printResult prints result as JSON, or else calls text.
func (a *App) printResult(asJSON bool, result any, text func()) error {
	if asJSON {
		return a.printJSON(result)
	}
	text()
	return nil
}

// yesFlag adds --yes to a command that calls confirm.
func yesFlag(c *cobra.Command) *bool {
	return c.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
}

// confirm returns nil if the user agrees to a destructive action, such as "delete topic x". It
// first writes the consequences to standard error, each a complete sentence. If yes is set, it does
// not ask. Otherwise standard input must be a terminal, and confirm blocks until the user answers
// or ctx ends.
func (a *App) confirm(ctx context.Context, yes bool, action string, consequences ...string) error {
	for _, line := range consequences {
		fmt.Fprintln(a.Stderr, tty.Escape(line))
	}
	if yes {
		return nil
	}
	if !tty.IsTerminal(a.Stdin) {
		return exit.New(exit.Usage, "confirmation required", action, "standard input is not a terminal; pass --yes to proceed")
	}
	fmt.Fprintf(a.Stderr, "Really %s? [y/N] ", tty.Escape(action))
	answers := make(chan string, 1)
	go func() { // a read cannot be interrupted, so this goroutine may outlive the command
		line, _ := bufio.NewReader(a.Stdin).ReadString('\n') // end of input means no
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-answers:
		if answer == "y" || answer == "yes" {
			return nil
		}
	case <-ctx.Done():
		fmt.Fprintln(a.Stderr)
	}
	return exit.New(exit.Failure, "canceled", action, "nothing was changed")
}

// notFound returns the error for a name that the broker does not know. kind is a noun such as
// "topic". The error suggests the closest of the known names, or else listCommand.
func notFound(kind, name string, known []string, listCommand string) error {
	return exit.New(exit.Failure, kind+" not found", name, didYouMean(name, known, "see "+listCommand))
}

// didYouMean suggests the known name that is closest to name, or returns fallback if none is close.
func didYouMean(name string, known []string, fallback string) string {
	if suggestion := setting.Suggest(name, known); suggestion != "" {
		return "did you mean " + suggestion + "?"
	}
	return fallback
}

// confirmFunc binds confirm to a command's context and its --yes flag.
func (a *App) confirmFunc(ctx context.Context, yes bool) manage.Confirm {
	return func(action string, consequences ...string) error { return a.confirm(ctx, yes, action, consequences...) }
}

// sentence returns a function that prints one escaped line to standard output.
func (a *App) sentence(format string, args ...any) func() {
	line := fmt.Sprintf(format, args...)
	return func() { fmt.Fprintln(a.Stdout, tty.Escape(line)) }
}
