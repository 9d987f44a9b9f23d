package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/async"
)

// Env is the process environment of a command. Commands use no other process state, so several can run concurrently.
type Env struct {
	Stdin     io.Reader
	Stdout    io.Writer
	Stderr    io.Writer
	LookupEnv func(string) (string, bool)
	// Environ lists the environment like os.Environ, to find misspelled variables. It may be nil.
	Environ []string
	// Signals delivers process signals and may be nil. SIGINT and SIGTERM stop a command, and a
	// second one aborts its shutdown. SIGHUP makes serve reload its configuration.
	Signals <-chan os.Signal
	// InstalledConfig is the configuration file that commands use if it exists and none is named. It may be empty.
	InstalledConfig string

	// Credentials is set by the flags of AddAuthFlags.
	Credentials adminclient.Credentials
	// Components are those of this build.
	Components []Component

	passwordFile string // the value of --password-file
}

// SignalContext returns a context that is canceled by SIGINT or SIGTERM. The caller must call the
// cancel function.
func (env *Env) SignalContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			select {
			case s := <-env.Signals:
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

// Admin completes c as a command that calls the admin API of a running broker. It adds the
// flags --admin and -c, and cancels the context of run on SIGINT or SIGTERM.
func (env *Env) Admin(
	c *cobra.Command, run func(ctx context.Context, client *adminclient.Client, args []string) error,
) *cobra.Command {
	url := c.Flags().String("admin", "", "`URL` of the broker's admin listener (default: the local broker)")
	BindEnv(c.Flags(), "admin", config.EnvAdminURL)
	var file string
	AddConfigFlag(c.Flags(), &file)
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := env.SignalContext(c.Context())
		defer cancel()

		client, err := env.AdminClient(ctx, *url, file)
		if err != nil {
			return err
		}

		return run(ctx, client, args)
	}

	return c
}

// Query is like Admin, for a command with --json. run returns the result, and a function that prints it as text.
func (env *Env) Query(
	c *cobra.Command, run func(context.Context, *adminclient.Client, []string) (result any, text func(), err error),
) *cobra.Command {
	asJSON := JSONFlag(c)

	return env.Admin(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		result, text, err := run(ctx, client, args)
		if err != nil {
			return err
		}

		return env.PrintResult(*asJSON, result, text)
	})
}

// Bounded runs fn, but stops waiting for it after timeout or when ctx ends. It is for calls of the
// Pulsar client that take no context, and leaves their goroutine behind.
func Bounded(ctx context.Context, timeout time.Duration, fn func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	done := make(chan error, 1)
	go func() { done <- fn() }()

	return async.Result(ctx, done)
}

// envAnnotation is the key of the flag annotation that names the flag's environment variable.
const envAnnotation = "env"

// BindEnv makes an environment variable the default of a flag, and names it in the flag's help.
func BindEnv(flags *pflag.FlagSet, name, variable string) {
	f := flags.Lookup(name)
	f.Usage += " [$" + variable + "]"
	f.Annotations = map[string][]string{envAnnotation: {variable}}
}

// visitEnvFlags calls visit for each flag of c that is not on the command line and whose variable
// is not empty.
func (env *Env) visitEnvFlags(c *cobra.Command, visit func(f *pflag.Flag, variable, value string)) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		for _, variable := range f.Annotations[envAnnotation] {
			if value, _ := env.LookupEnv(variable); value != "" && !f.Changed {
				visit(f, variable, value)
			}
		}
	})
}

// ApplyVariables runs before every command. It sets flags from their variables and warns of misspelled
// variables. Commands that load the configuration report the warnings themselves.
func (env *Env) ApplyVariables(c *cobra.Command, _ []string) {
	env.visitEnvFlags(c, func(f *pflag.Flag, _, value string) {
		_ = f.Value.Set(value) // only string flags are bound
	})
	if c.Flags().Lookup("set") == nil && c.Flags().Lookup("token-file") != nil {
		env.Warn(config.EnvWarnings(env.Environ))
	}
}

// Warn writes warnings to standard error.
func (env *Env) Warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(env.Stderr, "wayside: warning:", w)
	}
}

// ErrDegraded is the cause of the error with which status reports an unhealthy broker.
var ErrDegraded = errors.New("broker is degraded")

// NameVariables adds a line to err for each variable whose value err mentions, because that value is not
// on the command line.
func (env *Env) NameVariables(c *cobra.Command, err error) error {
	var e *exit.Error
	if !errors.As(err, &e) || errors.Is(err, ErrDegraded) { // no flag causes a degraded broker
		return err
	}

	env.visitEnvFlags(c, func(f *pflag.Flag, variable, value string) {
		if slices.ContainsFunc(e.Lines, func(line string) bool { return strings.Contains(line, value) }) {
			e.Lines = append(e.Lines, "--"+f.Name+" was set by the environment variable "+variable)
		}
	})

	return err
}
