package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/bundle"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/doctor"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/units"
)

func (a *App) doctorCommand() *cobra.Command {
	f, asJSON, cloudAdmin := &configFlags{}, false, ""
	var support bundleFlags
	c := &cobra.Command{
		Use:     "doctor",
		Short:   "Diagnose the installation and the connection to the cloud",
		Long:    "Checks the configuration, the file system and its fsync latency, free space, stored data, the clock, ports, resource limits, credentials, the MQTT ACL and the cloud connection. It is safe to run while a broker is running.\n\nWith --bundle it also writes a support archive (.tar.gz, mode 0600) with the findings, version, machine, configuration, status, metrics, history, clients, refusals, journal and a summary of the store. It contains no secrets, payloads or message keys, and lists what could not be collected.\n\nExit status: 0 no check failed, 1 a check failed, 2 invalid configuration.",
		Example: "  wayside doctor -c /etc/wayside/wayside.yaml\n  wayside doctor -c /etc/wayside/wayside.yaml --bundle support.tar.gz",
		Args:    noArgs,
	}
	f.add(c)
	support.add(c)
	c.Flags().BoolVar(&asJSON, "json", false, "print the findings as JSON")
	c.Flags().StringVar(&cloudAdmin, "cloud-admin", "", "`URL` of the cloud's admin API, to verify retention, subscriptions and deduplication")
	// These two have no variables: WAYSIDE_TOKEN_FILE is for the broker and must not be sent to the cloud.
	c.Flags().StringVar(&a.credentials.TokenFile, "token-file", "", "`FILE` with a token for --cloud-admin; the default is uplink.auth.token_file")
	c.Flags().StringVar(&a.credentials.CAFile, "ca-file", "", "`FILE` with the CA certificates for --cloud-admin; the default is uplink.tls.ca_file")
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := f.load(c, a)
		if err != nil {
			a.warn(cfg.Warnings)
			return err
		}
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		out := *a
		if support.file == "-" {
			if tty.IsTerminal(tty.Unescaped(a.Stdout)) {
				return usageError(c, "--bundle -", "redirect standard output to a file; ")
			}
			out.Stdout = a.Stderr
		}
		report, err := out.doctor(ctx, cfg, doctor.Options{CloudAdmin: cloudAdmin, CloudCredentials: a.credentials}, asJSON)
		if err == nil && support.file != "" {
			err = a.writeBundle(ctx, &cfg, report, support)
		}
		if err == nil && !report.OK {
			err = exit.New(exit.Failure, "checks failed", units.Count(report.failed, "finding"), "see the lines marked BAD")
		}
		return err
	}
	return c
}

// doctorReport is the output of doctor --json.
type doctorReport struct {
	OK       bool            `json:"ok"` // no check failed
	Findings []reportFinding `json:"findings"`
	failed   int
}

type reportFinding struct {
	Level   string `json:"level"` // ok, note, warn or bad
	Check   string `json:"check"`
	Message string `json:"message"`
	Advice  string `json:"advice,omitempty"`
}

// doctor runs the checks and prints their findings.
func (a *App) doctor(ctx context.Context, cfg config.Loaded, opts doctor.Options, asJSON bool) (report doctorReport, err error) {
	err = doctor.Run(ctx, cfg, opts, func(f doctor.Finding) {
		if f.Severity == doctor.Fail {
			report.failed++
		}
		report.Findings = append(report.Findings, reportFinding{strings.ToLower(string(f.Severity)), f.Check, f.Message, f.Advice})
		if asJSON {
			return
		}
		fmt.Fprintf(a.Stdout, "%-5s %-16s %s\n", f.Severity, f.Check, tty.Escape(f.Message))
		if f.Advice != "" {
			fmt.Fprintf(a.Stdout, "%-5s %-16s -> %s\n", "", "", tty.Escape(f.Advice))
		}
	})
	if report.OK = report.failed == 0; err == nil && asJSON {
		err = a.printJSON(report)
	}
	return report, err
}

// bundleFlags holds the flags of doctor --bundle.
type bundleFlags struct {
	file, adminURL string
	credentials    adminclient.Credentials
}

func (f *bundleFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringVar(&f.file, "bundle", "", "write a support archive to `FILE`, which must not exist, or with - to standard output")
	flags.StringVar(&f.adminURL, "admin-url", "", "`URL` of the broker for --bundle; the default follows from listen.admin")
	flags.StringVar(&f.credentials.TokenFile, "admin-token-file", "", "`FILE` with a superuser token of the broker, for --bundle")
	flags.StringVar(&f.credentials.CAFile, "admin-ca-file", "", "`FILE` with the CA certificates for --admin-url")
	bindEnv(flags, "admin-url", config.EnvAdminURL)
	bindEnv(flags, "admin-token-file", config.EnvTokenFile)
	bindEnv(flags, "admin-ca-file", config.EnvCAFile)
}

// writeBundle writes the support archive, and says on standard error what it lacks.
func (a *App) writeBundle(ctx context.Context, cfg *config.Loaded, report doctorReport, f bundleFlags) error {
	const storeTopics = 100
	sources := bundle.Sources{Config: cfg, Findings: report, Store: func() (any, error) {
		dir, store, err := inspectStore(cfg.Storage.Path, " to include it; status.json describes the store of a running broker")
		if err != nil {
			return nil, err
		}
		defer store.Close()
		return newStoreReport(dir.Path, store.Summary(), storeTopics), nil
	}}
	if url := cmp.Or(f.adminURL, cfg.LocalAdminURL()); url != "" {
		sources.Broker = adminclient.New(url, f.credentials)
	}
	sources.Token, _ = f.credentials.ReadToken() // the requests report an unreadable file
	archive, missing, err := bundle.Build(ctx, sources)
	if err != nil {
		return err
	}
	name := f.file
	if name == "-" {
		name = "standard output"
		_, err = tty.Unescaped(a.Stdout).Write(archive)
	} else {
		err = createPrivateFile(name, archive)
	}
	if err != nil {
		return exit.New(exit.Failure, "cannot write the support archive", name, exit.OSReason(err)+"; pass another file to --bundle")
	}
	fmt.Fprintf(a.Stderr, "wrote the support archive to %s (%s)\n", name, units.HumanBytes(int64(len(archive))))
	for _, line := range missing {
		fmt.Fprintln(a.Stderr, "  without", tty.Escape(line))
	}
	return nil
}

// createPrivateFile writes a new file that only its owner can read. It leaves no partial file.
func createPrivateFile(name string, content []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(name) // best-effort cleanup
	}
	return err
}

func (a *App) healthcheckCommand() *cobra.Command {
	var f configFlags
	c := &cobra.Command{
		Use:     "healthcheck",
		Short:   "Check that the local broker responds, for a container's health check",
		Long:    "Requests /healthz at listen.admin, which it takes from the configuration as serve does. It needs no credentials. It passes while the cloud is offline or the disk is full, because a restart fixes neither; wayside status reports those.\n\nExit status: 0 the broker responds, 1 it does not, 2 invalid configuration.",
		Example: "  wayside healthcheck -c /etc/wayside/wayside.yaml",
		Args:    noArgs,
	}
	f.add(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := f.load(c, a)
		if err != nil {
			return err
		}
		url := cfg.LocalAdminURL()
		if url == "" {
			return exit.New(exit.Usage, "cannot check the broker", "listen.admin is disabled", "set it to 127.0.0.1:8080")
		}
		ctx, cancel := context.WithTimeout(c.Context(), adminclient.ReadTimeout)
		defer cancel()
		status, _, err := adminclient.New(url, adminclient.Credentials{}).Do(ctx, http.MethodGet, "/healthz", nil)
		switch {
		case err != nil: // Docker defines only status 1 as unhealthy
			return &exit.Error{Code: exit.Failure, Lines: exit.Lines(err)}
		case status != http.StatusOK:
			return exit.New(exit.Failure, "health check failed", url, fmt.Sprintf("the server returned %d %s", status, http.StatusText(status)))
		}
		fmt.Fprintln(a.Stdout, "ok")
		return nil
	}
	return c
}
