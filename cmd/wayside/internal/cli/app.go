package cli

import (
	"context"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
)

// App runs commands with the given streams, environment and signals. Several Apps may run in one
// process.
type App struct {
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	Env    func(string) (string, bool)
	// Environ lists the environment like os.Environ, to find misspelled variables. It may be nil.
	Environ []string
	// Signals delivers process signals and may be nil. SIGINT and SIGTERM stop a command, and a
	// second one aborts its shutdown. SIGHUP makes serve reload its configuration.
	Signals <-chan os.Signal

	credentials adminclient.Credentials // set by --token-file and --ca-file
}

// Run runs one command and returns its exit code. args excludes the program name. Canceling ctx
// stops the command as a signal does.
func (a *App) Run(ctx context.Context, args []string) int {
	safe := *a
	safe.Stdout, safe.Stderr = tty.EscapingWriter{W: a.Stdout}, tty.EscapingWriter{W: a.Stderr}
	root := safe.Command()
	root.SetArgs(args)
	c, err := root.ExecuteContextC(ctx)
	return exit.Print(safe.Stderr, safe.nameEnv(c, err))
}

// Command returns the root of the command tree. The documentation is generated from it.
func (a *App) Command() *cobra.Command {
	root := &cobra.Command{
		Use:   "wayside",
		Short: "A store-and-forward edge broker for Apache Pulsar",
		Long: "Wayside is a store-and-forward message broker. It serves Apache Pulsar, MQTT and Kafka clients, and forwards topics to a cloud cluster.\n\n" +
			"Exit status: 0 success, 1 failure (for status: degraded), 2 invalid usage or configuration, 3 broker unreachable, 4 data directory in use.",
		Args: unknownCommand,

		PersistentPreRun: a.applyEnv,
		SilenceErrors:    true,
		SilenceUsage:     true,
	}
	root.SetIn(a.Stdin)
	root.SetOut(a.Stdout)
	root.SetErr(a.Stderr)
	root.SetFlagErrorFunc(flagError)
	a.addVersionFlag(root)
	clientCommands := []*cobra.Command{
		a.statusCommand(), a.topCommand(), a.historyCommand(), a.reloadCommand(), a.clockCommand(), a.uplinkCommand(), a.mqttCommand(), a.clientsCommand(),
		a.produceCommand(), a.consumeCommand(), a.demoCommand(), a.traceCommand(),
		a.topicsCommand(), a.subscriptionsCommand(), a.namespacesCommand(), a.permissionsCommand(),
	}
	a.addAuthFlags(clientCommands...)
	root.AddCommand(clientCommands...)
	root.AddCommand(a.serveCommand(), a.configCommand(), a.doctorCommand(), a.healthcheckCommand(), a.storeCommand(), a.tokenCommand(), a.versionCommand())
	root.AddCommand(a.rulesCommand(), a.outageTestCommand())
	return root
}

// signalContext returns a context that is canceled by SIGINT or SIGTERM. The caller must call the
// cancel function.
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

// addAuthFlags adds --token-file and --ca-file to commands.
func (a *App) addAuthFlags(commands ...*cobra.Command) {
	for _, c := range commands {
		flags := c.PersistentFlags()
		flags.StringVar(&a.credentials.TokenFile, "token-file", "", "read the authentication token from `FILE`")
		flags.StringVar(&a.credentials.CAFile, "ca-file", "", "verify the broker's TLS certificate with the CAs in `FILE` instead of the system roots")
		bindEnv(flags, "token-file", config.EnvTokenFile)
		bindEnv(flags, "ca-file", config.EnvCAFile)
	}
}

const defaultAdminURL = "http://127.0.0.1:8080"

// adminCommand completes c as a command that calls the admin API of a running broker. It adds the
// --admin flag, and cancels the context of run on SIGINT or SIGTERM.
func (a *App) adminCommand(c *cobra.Command, run func(ctx context.Context, client *adminclient.Client, args []string) error) *cobra.Command {
	url := c.Flags().String("admin", defaultAdminURL, "`URL` of the broker's admin listener")
	bindEnv(c.Flags(), "admin", config.EnvAdminURL)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		return run(ctx, adminclient.New(*url, a.credentials), args)
	}
	return c
}

// sleep blocks for d or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}
