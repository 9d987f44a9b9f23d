package cli

import (
	"context"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
)

// App is the program without its process: whoever starts it brings arguments,
// streams, environment and signals. Several may run in one process.
type App struct {
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	Env    func(string) (string, bool)
	// Signals brings SIGINT and SIGTERM, which end a command, a second one at
	// once, and SIGHUP, which makes serve read its file again. May be nil.
	Signals <-chan os.Signal

	credentials adminclient.Credentials // set by --token-file and --ca-file
}

// Run runs one command, args without the program's name, and returns its exit code.
// The end of ctx ends the command like a signal.
func (a *App) Run(ctx context.Context, args []string) int {
	safe := *a
	safe.Stdout, safe.Stderr = tty.EscapingWriter{W: a.Stdout}, tty.EscapingWriter{W: a.Stderr}
	root := safe.Command()
	root.SetArgs(args)
	return exit.Print(safe.Stderr, root.ExecuteContext(ctx))
}

// Command returns the root of the command tree. The documentation is generated from it.
func (a *App) Command() *cobra.Command {
	root := &cobra.Command{
		Use:   "wayside",
		Short: "A lean edge broker that speaks Pulsar and forwards topics to the cloud",
		Long: "Wayside is a store-and-forward message broker. It speaks the Apache Pulsar protocol and forwards topics to a cloud cluster.\n\n" +
			"Exit status: 0 success, 1 failure (for status: degraded), 2 invalid usage or configuration, 3 broker unreachable, 4 data directory in use.",
		Args: unknownCommand,
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },

		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetIn(a.Stdin)
	root.SetOut(a.Stdout)
	root.SetErr(a.Stderr)
	root.SetFlagErrorFunc(flagError)
	clientCommands := []*cobra.Command{
		a.statusCommand(), a.topCommand(), a.reloadCommand(), a.clockCommand(), a.uplinkCommand(),
		a.produceCommand(), a.consumeCommand(), a.demoCommand(),
	}
	a.addAuthFlags(clientCommands...)
	root.AddCommand(clientCommands...)
	root.AddCommand(a.serveCommand(), a.configCommand(), a.doctorCommand(), a.storeCommand(), a.tokenCommand(), a.versionCommand())
	return root
}

// signalContext ends the context at the first SIGINT or SIGTERM. stop has to be called.
func (a *App) signalContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			select {
			case s := <-a.Signals:
				if s != syscall.SIGHUP {
					cancel()
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel
}

// addAuthFlags gives commands that ask a broker their flags for that.
func (a *App) addAuthFlags(commands ...*cobra.Command) {
	for _, c := range commands {
		flags := c.PersistentFlags()
		flags.StringVar(&a.credentials.TokenFile, "token-file", "", "`FILE` with the token that shows the broker who you are")
		flags.StringVar(&a.credentials.CAFile, "ca-file", "", "`FILE` with the authorities that a broker with TLS is checked against; without it the system's")
	}
}

// adminCommand completes c as a command that calls the admin API of a running broker. It adds the
// --admin flag, and cancels the context of run on SIGINT or SIGTERM.
func (a *App) adminCommand(c *cobra.Command, run func(ctx context.Context, client *adminclient.Client, args []string) error) *cobra.Command {
	url := c.Flags().String("admin", "http://127.0.0.1:8080", "`URL` of the broker's admin listener")
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		return run(ctx, adminclient.New(*url, a.credentials), args)
	}
	return c
}

// sleep waits, or returns early with the context.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}
