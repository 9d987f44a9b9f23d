package main

import (
	"context"
	"io"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
)

// Main is the program without its process: whoever starts it brings arguments,
// streams, environment and signals. Several may run in one process.
type Main struct {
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
func (m *Main) Run(ctx context.Context, args []string) int {
	safe := *m
	safe.Stdout, safe.Stderr = tty.EscapingWriter{W: m.Stdout}, tty.EscapingWriter{W: m.Stderr}
	root := safe.command()
	root.SetArgs(args)
	return exit.Print(safe.Stderr, root.ExecuteContext(ctx))
}

func (m *Main) command() *cobra.Command {
	root := &cobra.Command{
		Use:   "wayside",
		Short: "A lean edge broker that speaks Pulsar and forwards topics to the cloud",
		Args:  oneCommand,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },

		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetIn(m.Stdin)
	root.SetOut(m.Stdout)
	root.SetErr(m.Stderr)
	root.SetFlagErrorFunc(badFlag)
	asking := []*cobra.Command{
		m.statusCommand(), m.topCommand(), m.reloadCommand(), m.clockCommand(), m.uplinkCommand(),
		m.produceCommand(), m.consumeCommand(), m.demoCommand(),
	}
	m.prove(asking...)
	root.AddCommand(asking...)
	root.AddCommand(m.serveCommand(), m.configCommand(), m.doctorCommand(), m.storeCommand(), m.tokenCommand(), m.versionCommand(), m.manCommand(root))
	return root
}

// untilSignal ends the context at the first SIGINT or SIGTERM. stop has to be called.
func (m *Main) untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			select {
			case s := <-m.Signals:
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
